"""Apply a recovery plan to one store."""

from __future__ import annotations

from typing import Any

import msgspec

from mosaik.admin.backup import truncate_header
from mosaik.admin.copy import ProgressCallback, ignore_progress, intact_header
from mosaik.admin.force_new.plan import RecoveryPlan
from mosaik.admin.force_new.survey import (
    SurvivingStore,
    find_corruption,
    find_problem,
)
from mosaik.admin.restore import force_new_cluster
from mosaik.errors import ConfigError, CorruptEntry, StorageMismatch
from mosaik.primitives.hard_state import LogId
from mosaik.storage.offline import as_engine_store, open_offline
from mosaik.storage.store.maintenance import inspect_log, reset_log, start_new_cluster, survey_logs
from mosaik.storage.store.store import EngineStore

__all__ = ["apply_plan", "identify_store"]


def identify_store(plan: RecoveryPlan, url: str) -> SurvivingStore:
    """Which of the plan's stores lies at a URL, wherever it was when the plan was made.

    Raises:
        ConfigError: the plan does not speak of this store.
        StorageMismatch: its node has another replica there by now.
    """
    with open_offline(url) as store:
        return _identified(plan, as_engine_store(store))[0]


def apply_plan(plan: RecoveryPlan, url: str, report: ProgressCallback = ignore_progress) -> bool:
    """Does what the plan says to one store, whose node is stopped.

    Args:
        report: is called with the number of entries that were read since the last call.

    Returns:
        False if that was done before.

    Raises:
        ConfigError: the plan does not speak of this store.
        StorageMismatch: the store is not what the plan saw.
        CorruptEntry: it is to go on, and is damaged by now; nothing was done.
    """
    group = bytes.fromhex(plan.group)
    with open_offline(url) as store:
        engine = as_engine_store(store)
        survivor, done = _identified(plan, engine)
        if done:
            if plan.is_chosen(survivor) or not _is_missed(engine, group):
                return False
            _ = reset_log(engine, group)
            return True
        if survivor.store:
            _require_unchanged(engine, group, survivor)
        if not plan.is_chosen(survivor):
            _ = reset_log(engine, group)
            return True
        # The plan may have read a copy, and the others are given up for this one.
        look = inspect_log(engine, group)
        if trouble := find_problem(look) or find_corruption(look, report):
            raise CorruptEntry(0, f"{trouble}; make a new plan", url=engine.url)
        _go_on(engine, group, bytes.fromhex(plan.new_store))
    return True


def _identified(plan: RecoveryPlan, engine: EngineStore) -> tuple[SurvivingStore, bool]:
    """Which of the plan's stores this is, and whether what the plan says was done to it."""
    group, peer = bytes.fromhex(plan.group), engine.record.peer.hex()
    theirs = [each for each in plan.surviving_stores if each.peer == peer]
    if not theirs:
        named = ", ".join(sorted({each.peer[:10] for each in plan.surviving_stores if each.peer}))
        raise ConfigError(
            f"the plan does not speak of {engine.url}: that is a store of node {peer[:10]}, and it names "
            f"those of {named}"
        )
    store, pristine = _replica(engine, group)
    for each in theirs:
        if each.store == store:
            return each, False
        if plan.is_chosen(each) and store == plan.new_store:
            return each, True
    for each in theirs:
        if not plan.is_chosen(each) and pristine:
            return each, True
    raise StorageMismatch(
        f"node {peer[:10]} has another replica there than the plan saw: a node ran on it since, or it was "
        f"emptied. Make a new plan",
        url=engine.url,
    )


def _replica(engine: EngineStore, group: bytes) -> tuple[str | None, bool]:
    """The store id of a group's log, and whether the log never held anything.

    The id is None where there is no log, and empty where it cannot be read, as the plan has it then.
    """
    if group not in {held for held, _ in survey_logs(engine)}:
        return None, True
    try:
        hard = inspect_log(engine, group).log.hard_state
    except CorruptEntry:
        return "", False
    return hard.store.hex(), not hard.cluster_id


def _is_missed(engine: EngineStore, group: bytes) -> bool:
    """Whether a log was emptied and is still expected to hold something, since that was cut short."""
    if group not in {held for held, _ in survey_logs(engine)}:
        return False
    look = inspect_log(engine, group)
    return bool(look.mark.index or look.loss)


def _require_unchanged(engine: EngineStore, group: bytes, survivor: SurvivingStore) -> None:
    log = inspect_log(engine, group).log
    hard, tail = log.hard_state, log.last_id
    seen = (
        hard.store.hex(),
        hard.incarnation,
        hard.term,
        tail.term,
        tail.index,
        f"{tail.checksum:08x}",
    )
    planned = (
        survivor.store,
        survivor.incarnation,
        survivor.term,
        survivor.last_term,
        survivor.last_index,
        survivor.checksum,
    )
    if seen != planned:
        raise StorageMismatch(
            f"the log ends at {tail.index} of term {tail.term}, and the plan saw it end at {survivor.last_index} "
            f"of term {survivor.last_term}, or it is another replica by now: a node ran on it since. Make "
            "a new plan",
            url=engine.url,
        )


def _go_on(engine: EngineStore, group: bytes, store: bytes) -> None:
    look = inspect_log(engine, group)
    log = look.log
    # What stood in a damaged end is named no more.
    head = truncate_header(intact_header(log.identity, log), log.last_id)
    last: Any = log.get(head.tail.index)
    alone = msgspec.structs.replace(
        head.hard_state,
        store=store,
        incarnation=0,
        voted_for=None,
        bootstrap_proposal=None,
    )
    reborn = msgspec.structs.replace(head, hard_state=alone)
    made, entry = force_new_cluster(reborn, last.time_ms if last is not None else 0)
    assert made.tail == LogId(entry.term, entry.index, entry.checksum)
    start_new_cluster(engine, group, made.hard_state, entry)
