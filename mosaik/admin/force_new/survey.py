"""Read the surviving stores of a group: what each log holds, and whether a recovery can use it."""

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
#: A replica id as a plan has it: peer id in hex, store id in hex, and incarnation.
ReplicaId = tuple[str, str, int]


class SurvivingStore(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A plan's record of one surviving store. Fields that could not be read keep their defaults.

    Attributes:
        url: The URL at which the store was read, without its password.
        peer: The replica's peer id, in hex.
        store: The replica's store id, in hex.
        incarnation: The replica's incarnation.
        term: The replica's current term.
        last_term: The term of the last intact entry.
        last_index: The index of the last intact entry.
        checksum: The checksum of the last intact entry, in hex.
        voter: Whether the replica is a voter in the chosen log's latest configurations.
        suspect: The last index of a suspect tail, which is corrupt and may have been acknowledged.
            Recovery cuts it off. 0 if there is none.
        no_watermark: Whether a rollback would have gone unnoticed. This is the case for a store on
            a database server, whose watermark is in its node's data directory.
        stale: Evidence from another store that this replica once held more. A stale store does not
            count as a surviving voter. Empty if there is none.
        problem: Why the store can neither be chosen nor count as a surviving voter. Empty if it
            can.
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
        """The replica id."""
        return self.peer, self.store, self.incarnation


class SurveyedLog(NamedTuple):
    """What the survey learned about the group's log in one store.

    Attributes:
        store: The plan's record of the store.
        group: The group id; empty if it cannot be read.
        cluster_id: The cluster id; empty if it cannot be read.
        configurations: The latest two, since the newer one may be uncommitted. Empty if the log is
            unusable.
        has_lost_config: Whether one of those two is in the suspect tail, so that its members are
            unknown.
        repairable: Whether the only problem is corrupt entries, which other replicas may have.
        held_until: The last position that the log is known to have held, readable or not.
        acked_positions: The highest position that this replica saw each other replica acknowledge.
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
    """Read and verify the group's log in one store. See `make_plan` for the arguments."""
    shown = StorageURL.parse(url).text()
    try:
        with open_offline(url) as store:
            engine = as_engine_store(store)
            groups = choose([group for group, _ in survey_logs(engine)])
            if len(groups) != 1:
                raise ConfigError(f"{shown} holds {len(groups)} logs; select one with --group")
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
        peer, trouble = engine.record.peer.hex(), f"corrupt: {error.reason}"
        return SurveyedLog(SurvivingStore(url=shown, peer=peer, problem=trouble), group)
    hard, tail = look.log.hard_state, look.log.last_id
    damage = find_corruption(look, report)
    trouble = find_problem(look)
    # A log that awaits repair by a leader still has its later entries, and may be the longest.
    mendable = bool(damage) and not (trouble or (look.loss and not look.repair_end))
    if not trouble:
        trouble = damage
        with suppress(CorruptEntry):  # `corruption` already reports this
            found = [look.log.get(index) for index in good_configs(look)]
            configurations = [configuration_codec.decode(each.payload) for each in found if each]
            if len(configurations) < len(found):
                trouble = "a configuration entry that its hard state refers to is missing"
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
    """Return the indexes of the latest configuration entries, except those in a suspect tail."""
    suspect = look.log.suspect
    return tuple(i for i in look.log.hard_state.configs if suspect is None or i not in suspect)


def find_corruption(look: InspectedLog, report: ProgressCallback) -> str:
    """Read the whole log and describe its first corruption outside a suspect tail, or return ""."""
    for damage in scan_inspected_log(look, index_reporter(look.log.last_pruned.index, report)):
        if not damage.suspect:
            return f"corrupt: {damage}"
    return ""


def find_problem(look: InspectedLog) -> str:
    """Explain why the log cannot start a new cluster even if it is intact, or return ""."""
    log, hard = look.log, look.log.hard_state
    if hard.quarantine:
        return "it is quarantined: it is an unfinished copy, or its disk was rolled back"
    if hard.abandon:
        return "its cluster was being abandoned in favor of another"
    return (
        ""
        if is_bootstrapped(intact_header(log.identity, log))
        else "its cluster was never bootstrapped"
    )


def mark_stale(found: Sequence[SurveyedLog]) -> list[SurveyedLog]:
    """Mark each store that is behind a position that another store saw it acknowledge."""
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
    """Convert replicas to the ids that a plan uses."""
    return {(each.peer.hex(), each.store.hex(), each.incarnation) for each in replicas}
