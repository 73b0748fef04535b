"""Apply a plan for recovery from a permanent quorum loss to the surviving stores, one store at a time.

Theory of operation
-------------------
The chosen log starts a new cluster with its replica as the only voter. This is one transaction, so
after an interruption the store is either unchanged or done, and the plan can be applied again. The
replica gets the new store id that the plan names, which shows that the plan was applied. The new
cluster id keeps old messages out: an old voter that returns after all is refused.

A snapshot is rewritten with the new cluster id before that transaction, so that new members can
install it. If it is newer than the log, the same transaction replaces the log with it.

The plan's other stores are emptied, their snapshots are deleted, and their nodes join as new replicas.

A store is identified by its replica id and not by its URL, because the plan may have been made from
copies. A store that has changed since the plan was made is left untouched. So is one whose node has saved a
newer state than the plan keeps: the plan may have been made on a host that does not have it.
"""

from contextlib import suppress

import msgspec

from mosaik.admin.force_new.outside import SavedState, find_saved_state, recorded_snapshots
from mosaik.admin.force_new.plan import RecoveryPlan
from mosaik.admin.force_new.survey import (
    SurvivingStore,
    find_corruption,
    find_problem,
    find_snapshot,
)
from mosaik.admin.progress import ProgressCallback, ignore_progress
from mosaik.admin.restore import (
    force_new_cluster,
    kept_settings,
    last_time_ms,
    reconfigured_settings,
)
from mosaik.admin.snapshots import SnapshotFiles
from mosaik.errors import ConfigError, CorruptEntry, SnapshotUnavailable, StorageMismatch
from mosaik.primitives.hard_state import SnapshotRef
from mosaik.storage.backup.format import intact_header, replace_by_snapshot, truncate_header
from mosaik.storage.framework.maintenance import (
    inspect_log,
    list_groups,
    reset_log,
    start_new_cluster,
)
from mosaik.storage.framework.state import log_id_of
from mosaik.storage.framework.store import EngineStore
from mosaik.storage.offline import open_offline


def identify_store(plan: RecoveryPlan, url: str) -> SurvivingStore:
    """Return the plan's record of the store at ``url``, even if the plan saw it at another URL."""
    with open_offline(url) as store:
        return _identify(plan, store.shared)[0]


def apply_plan(
    plan: RecoveryPlan,
    url: str,
    report: ProgressCallback = ignore_progress,
    *,
    snapshots: str | None = None,
) -> bool:
    """Apply the plan to one store: start the new cluster if it is the chosen one, and empty it otherwise.

    Returns False if the plan had already been applied to it. If the chosen log is now corrupt or has no
    usable snapshot, this raises and changes nothing.
    """
    group = bytes.fromhex(plan.group)
    with open_offline(url) as store:
        engine = store.shared
        files = SnapshotFiles(url, url=snapshots, keys=engine.keys)
        recorded, done = _identify(plan, engine)
        if done:
            if plan.is_chosen(recorded) or not _has_stale_watermark(engine, group):
                return False
            _ = reset_log(engine, group)
            return True
        saved = None
        if recorded.store:
            _require_unchanged(engine, group, recorded)
            log = inspect_log(engine, group).log
            saved = find_saved_state(url, [snapshots] if snapshots else [], engine, log)
        is_newer = saved is not None and saved.position > plan.position
        if is_newer and not recorded.problem:
            raise StorageMismatch(
                f"this node has a snapshot of entries after {plan.position.index}, which the plan would "
                "lose. Make a new plan on this host, or with --snapshots. Leave out a store that this "
                "plan has changed already, and run `mosaik log reset URL --group ID` on it",
                url=engine.url,
            )
        if not plan.is_chosen(recorded):
            _empty_log(engine, group, None if is_newer else files)
            return True
        inspected = inspect_log(engine, group)
        ref: SnapshotRef | None
        # Verify again: the plan may have read a copy, and all other logs are discarded for this
        # one.
        if recorded.saved_index:
            ref, source = _require_saved(saved, plan)
        elif problem := find_problem(inspected) or find_corruption(inspected, report):
            raise CorruptEntry(0, f"{problem}; make a new plan", url=engine.url)
        else:
            place = next(iter(recorded_snapshots(engine)), None)
            source = files if files.is_located else SnapshotFiles(url, url=place, keys=engine.keys)
            ref = find_snapshot(inspected.log, source)
        ref = _start_new_cluster(engine, group, bytes.fromhex(plan.new_store), ref, source)
        if ref is not None and files.is_located:
            files.discard(inspected.log.identity, keep=ref)
    return True


def _require_saved(saved: SavedState | None, plan: RecoveryPlan) -> SavedState:
    if saved is None or saved.position != plan.position:
        raise SnapshotUnavailable(
            f"the plan continues from this node's snapshot up to entry {plan.position.index}, which was "
            "not found; apply it on that node's host, or pass its snapshot store with --snapshots URL"
        )
    return saved


def _identify(plan: RecoveryPlan, engine: EngineStore) -> tuple[SurvivingStore, bool]:
    """Return the plan's record of this store, and whether the plan was already applied to it."""
    group, peer = bytes.fromhex(plan.group), engine.metadata.peer.hex()
    candidates = [each for each in plan.surviving_stores if each.peer == peer]
    if not candidates:
        named = ", ".join(sorted({each.peer[:10] for each in plan.surviving_stores if each.peer}))
        raise ConfigError(
            f"the plan does not include {engine.url}: that is a store of node "
            f"{peer[:10]}, and the plan has stores of {named}"
        )
    store, uninitialized = _read_store_id(engine, group)
    for each in candidates:
        if each.store == store:
            return each, False
        if plan.is_chosen(each) and store == plan.new_store:
            return each, True
    for each in candidates:
        if not plan.is_chosen(each) and uninitialized:
            return each, True
    raise StorageMismatch(
        f"the store of node {peer[:10]} holds another replica than the plan recorded: a "
        "node has run on it since, or it was emptied; make a new plan",
        url=engine.url,
    )


def _read_store_id(engine: EngineStore, group: bytes) -> tuple[str | None, bool]:
    """Return the store id of a group's log in hex, and whether the log belongs to no cluster yet.

    The id is None if there is no such log. If the log is unreadable, the id is empty, which is also how the
    recovery plan records such a log.
    """
    if group not in list_groups(engine):
        return None, True
    try:
        hard_state = inspect_log(engine, group).log.hard_state
    except CorruptEntry:
        return "", False
    return hard_state.store.hex(), not hard_state.cluster_id


def _has_stale_watermark(engine: EngineStore, group: bytes) -> bool:
    """Return whether an earlier attempt emptied the log, but was interrupted before it reset the watermark.

    The watermark is the file that records which entries were acknowledged. It then still expects the old
    entries.
    """
    if group not in list_groups(engine):
        return False
    inspected = inspect_log(engine, group)
    return bool(inspected.mark.index or inspected.loss)


def _require_unchanged(engine: EngineStore, group: bytes, recorded: SurvivingStore) -> None:
    log = inspect_log(engine, group).log
    hard_state, last_id = log.hard_state, log.last_id
    actual = (
        hard_state.store.hex(),
        hard_state.incarnation,
        hard_state.term,
        last_id.term,
        last_id.index,
        f"{last_id.checksum:08x}",
    )
    planned = (
        recorded.store,
        recorded.incarnation,
        recorded.term,
        recorded.last_term,
        recorded.last_index,
        recorded.checksum,
    )
    if actual != planned:
        raise StorageMismatch(
            f"the log has changed since the plan was made: it ends at {last_id.index} of "
            f"term {last_id.term} (planned: {recorded.last_index} of term "
            f"{recorded.last_term}), or has another term or incarnation. A node has run "
            "on it; make a new plan",
            url=engine.url,
        )


def _empty_log(engine: EngineStore, group: bytes, files: SnapshotFiles | None) -> None:
    log = None
    with suppress(CorruptEntry):
        log = inspect_log(engine, group).log
    _ = reset_log(engine, group)
    if files is not None and log is not None and log.snapshot is not None:
        files.discard(log.identity)


def _start_new_cluster(
    engine: EngineStore, group: bytes, store: bytes, ref: SnapshotRef | None, files: SnapshotFiles
) -> SnapshotRef | None:
    """Start a new cluster from the group's log, or from the snapshot ``ref`` if that is newer than the log.

    Returns the snapshot, rewritten with the new cluster's id, or None if there is no snapshot.
    """
    log = inspect_log(engine, group).log
    # Drop the hard state's references to entries in a suspect tail.
    header = truncate_header(intact_header(log.identity, log), log.last_id)
    if ref is not None and ref.last_included.cursor > log.last_id.cursor:
        header, time_ms = replace_by_snapshot(header, ref), ref.metadata.time_ms
        settings = kept_settings(ref.metadata.configs[-1][1])
    else:
        time_ms, settings = last_time_ms(log, ref), reconfigured_settings(log, ref, header)
    new_state = msgspec.structs.replace(
        header.hard_state, store=store, incarnation=0, voted_for=None, bootstrap_proposal=None
    )
    replica_header = msgspec.structs.replace(header, hard_state=new_state)
    new_header, entry = force_new_cluster(replica_header, time_ms, settings)
    assert new_header.last_id == log_id_of(entry)
    if ref is not None:
        cluster_id = new_header.hard_state.cluster_id
        metadata = msgspec.structs.replace(ref.metadata, cluster_id=cluster_id)
        ref = files.rewrite(log.identity, ref, log.identity, metadata)
    replaces_log = header.last_id != log.last_id
    start_new_cluster(engine, group, new_header.hard_state, entry, ref, replaces_log=replaces_log)
    return ref
