"""The stores that are left of a group, as they lie there: what each holds, and what counts against it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Annotated, NamedTuple

import msgspec

from mosaik.admin.copy import ProgressCallback, index_reporter, intact_header
from mosaik.admin.restore import is_bootstrapped
from mosaik.errors import ConfigError, CorruptEntry
from mosaik.primitives.membership import Configuration, Replica, configuration_codec
from mosaik.primitives.position import Cursor
from mosaik.storage.offline import as_engine_store, open_offline
from mosaik.storage.store.maintenance import (
    InspectedLog,
    inspect_log,
    scan_inspected_log,
    survey_logs,
)
from mosaik.storage.store.store import EngineStore
from mosaik.storage.url import StorageURL

__all__ = [
    "Hex",
    "ReplicaId",
    "SurveyedLog",
    "SurvivingStore",
    "Text",
    "find_corruption",
    "find_problem",
    "mark_stale",
    "replica_ids",
    "survey_store",
]

Text = Annotated[str, msgspec.Meta(max_length=8192)]
Hex = Annotated[str, msgspec.Meta(max_length=128, pattern="^([0-9a-f][0-9a-f])*$")]
#: A replica as a plan names it: peer and store in hex, and life.
ReplicaId = tuple[str, str, int]


class SurvivingStore(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A store that is left.

    Attributes:
        url: where it was looked at, without its password.
        peer, store, life: the replica that it is, in hex; empty where that cannot be read.
        term: the newest that it knows; last_term, last: where its log ends, with its checksum in hex.
        voter: whether it is one, by the chosen log's newest configurations.
        suspect: the last index of a damaged end, which is cut and may have been acknowledged; 0 without one.
        unmarked: nothing here says what was acknowledged, as with a store on a server, whose node keeps that
            in its data directory: the server may have been restored from an old backup.
        older: what shows that its node wrote more, so that it does not count; empty when nothing does.
        trouble: why it cannot be chosen and does not count; empty when it can.
    """

    url: Text
    peer: Hex = ""
    store: Hex = ""
    incarnation: int = 0
    term: int = 0
    last_term: int = 0
    last_index: int = 0
    checksum: Hex = ""
    voter: bool = False
    suspect: int = 0
    no_watermark: bool = False
    stale: Text = ""
    problem: Text = ""

    @property
    def id(self) -> ReplicaId:
        return self.peer, self.store, self.incarnation


class SurveyedLog(NamedTuple):
    """A store and its log, as they lie there.

    Attributes:
        survivor: as the plan names it.
        group, history: whose log it is; empty where that cannot be read.
        configurations: the two newest, since the newer may not have been committed; none of a log that
            cannot go on.
        hidden: whether one of these is in the damaged end: nobody knows whom it admitted.
        mendable: its only trouble are damaged entries, which peers may give back.
        reach: up to where it certainly held entries, readable or not.
        floors: how far it saw others confirm what they held.
    """

    survivor: SurvivingStore
    group: bytes = b""
    cluster_id: bytes = b""
    configurations: Sequence[Configuration] = ()
    hidden: bool = False
    mendable: bool = False
    reach: Cursor = Cursor()
    acked_positions: Sequence[tuple[Replica, Cursor]] = ()


def survey_store(
    url: str, choose: Callable[[list[bytes]], list[bytes]], report: ProgressCallback
) -> SurveyedLog:
    """A store and its log; see `mosaik.admin.force_new.plan.make_plan`."""
    shown = StorageURL.parse(url).text()
    try:
        with open_offline(url) as store:
            engine = as_engine_store(store)
            groups = choose([group for group, _ in survey_logs(engine)])
            if len(groups) != 1:
                raise ConfigError(f"{shown} holds {len(groups)} logs; say which --group is meant")
            return _read(shown, engine, groups[0], report)
    except CorruptEntry as error:
        return SurveyedLog(
            SurvivingStore(url=shown, problem=f"it cannot be opened: {error.reason}")
        )


def _read(shown: str, engine: EngineStore, group: bytes, report: ProgressCallback) -> SurveyedLog:
    configurations: Sequence[Configuration] = ()
    try:
        look = inspect_log(engine, group)
    except CorruptEntry as error:
        peer, trouble = engine.record.peer.hex(), f"damaged: {error.reason}"
        return SurveyedLog(SurvivingStore(url=shown, peer=peer, problem=trouble), group)
    hard, tail = look.log.hard_state, look.log.last_id
    damage = find_corruption(look, report)
    trouble = find_problem(look)
    # A log that waits for a leader lies there still, and it may be the longest.
    mendable = bool(damage) and not (trouble or (look.loss and not look.repair_end))
    if not trouble:
        trouble = damage
        with suppress(CorruptEntry):  # then that is the damage
            found = [look.log.get(index) for index in good_configs(look)]
            configurations = [configuration_codec.decode(each.payload) for each in found if each]
            if len(configurations) < len(found):
                trouble = "a configuration that its record names is missing"
    survivor = SurvivingStore(
        url=shown,
        peer=bytes(look.log.identity.peer).hex(),
        store=hard.store.hex(),
        incarnation=hard.incarnation,
        term=hard.term,
        last_term=tail.term,
        last_index=tail.index,
        checksum=f"{tail.checksum:08x}",
        suspect=look.log.suspect.end if look.log.suspect is not None else 0,
        no_watermark=engine.header is None,
        problem=trouble,
    )
    hidden = len(good_configs(look)) < len(hard.configs)
    reach = max(tail.cursor, look.mark.cursor)
    if look.repair_end:
        reach = max(reach, Cursor(look.log.suspect_term, look.repair_end))
    return SurveyedLog(
        survivor,
        group,
        hard.cluster_id,
        configurations,
        hidden,
        mendable,
        reach,
        hard.acked_positions,
    )


def good_configs(look: InspectedLog) -> tuple[int, ...]:
    """The entries of the newest configurations, but for those in a damaged end."""
    suspect = look.log.suspect
    return tuple(i for i in look.log.hard_state.configs if suspect is None or i not in suspect)


def find_corruption(look: InspectedLog, report: ProgressCallback) -> str:
    """What is damaged in a log, before its suspect end; empty when nothing is. Reads all of it."""
    for damage in scan_inspected_log(look, index_reporter(look.log.last_pruned.index, report)):
        if not damage.suspect:
            return f"damaged: {damage}"
    return ""


def find_problem(look: InspectedLog) -> str:
    """Why a log cannot go on, were it whole; empty when it can."""
    log, hard = look.log, look.log.hard_state
    if hard.quarantine:
        return "it is quarantined: an unfinished copy, or its disk was rolled back"
    if hard.abandon:
        return "its history was being dissolved into another"
    return (
        "" if is_bootstrapped(intact_header(log.identity, log)) else "its history was never founded"
    )


def mark_stale(found: Sequence[SurveyedLog]) -> list[SurveyedLog]:
    """The stores, each with what another one knows better of it."""
    seen = [(each.survivor, floor) for each in found for floor in each.acked_positions]

    def older(one: SurvivingStore) -> str:
        here = Cursor(one.term, max(one.last_index, one.suspect))
        for other, (replica, floor) in seen:
            if replica_ids([replica]) == {one.id} and here.is_behind(floor):
                return f"{other.url} saw it at {floor}, and it is at {here}"
        return ""

    return [
        each._replace(survivor=msgspec.structs.replace(each.survivor, stale=older(each.survivor)))
        for each in found
    ]


def replica_ids(replicas: Iterable[Replica]) -> set[ReplicaId]:
    """Replicas as a plan names them."""
    return {(each.peer.hex(), each.store.hex(), each.incarnation) for each in replicas}
