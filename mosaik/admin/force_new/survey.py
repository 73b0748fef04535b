"""Read the stores that survived a quorum loss: what each log holds, and whether a recovery can use it."""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Annotated, Any, NamedTuple

import msgspec

from mosaik.admin.force_new.outside import (
    SavedState,
    find_saved_state,
    read_mark,
    recorded_snapshots,
)
from mosaik.admin.progress import ProgressCallback, index_reporter
from mosaik.admin.restore import is_bootstrapped, read_config
from mosaik.admin.snapshots import SnapshotFiles, search_snapshots
from mosaik.errors import ConfigError, CorruptEntry
from mosaik.primitives.hard_state import SnapshotRef
from mosaik.primitives.membership import Configuration, Replica
from mosaik.primitives.position import Cursor
from mosaik.storage.backup.format import SNAPSHOT_ERRORS, intact_header
from mosaik.storage.framework.log import GroupLog
from mosaik.storage.framework.maintenance import (
    InspectedLog,
    inspect_log,
    list_groups,
    scan_inspected_log,
)
from mosaik.storage.framework.state import LogState
from mosaik.storage.framework.store import EngineStore
from mosaik.storage.offline import open_offline
from mosaik.storage.url import StorageURL

Text = Annotated[str, msgspec.Meta(max_length=8192)]
Hex = Annotated[str, msgspec.Meta(max_length=128, pattern="^([0-9a-f][0-9a-f])*$")]
#: A replica id as a plan has it: peer id in hex, store id in hex, and incarnation.
type ReplicaId = tuple[str, str, int]
#: The problem of a log whose replica still counts towards the quorum.
FENCED = "it is fenced: its state differed from the majority's"


class SurvivingStore(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A recovery plan's record of one surviving store. Fields that could not be read keep their defaults.

    Attributes:
        url: The URL at which the store was read, without secrets.
        last_term: The term of the last intact entry.
        last_index: The index of the last intact entry.
        checksum: The checksum of the last intact entry, in hex.
        voter: Whether the replica is a voter in the chosen log's latest configurations.
        suspect: The last index of the corrupt entries at the end of the log, or 0 if there are none. They may
            have been acknowledged. Recovery cuts them off.
        no_watermark: Whether a rollback would have gone unnoticed. This is the case for a store on a database
            server, whose record of the acknowledged entries (the watermark) is in its node's data directory.
        stale: Evidence from another store that this replica once held more. A stale store does not count as a
            surviving voter. Empty if there is none.
        problem: Why the store can neither be chosen nor count as a surviving voter. Empty if it can.
        saved_term: The term of the last entry in a snapshot that is newer than the log, or 0.
        saved_index: The index of that entry, or 0. The snapshot then takes the place of the log.
        unsearched: Whether the store is on a server, and neither its node's data directory nor a newer
            snapshot was found. The node may have saved a state that the plan does not know.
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
    saved_term: int = 0
    saved_index: int = 0
    unsearched: bool = False

    @property
    def position(self) -> Cursor:
        """The term and index of the last entry in the node's log, or in its snapshot if that is newer."""
        return max(
            Cursor(self.last_term, self.last_index), Cursor(self.saved_term, self.saved_index)
        )

    @property
    def id(self) -> ReplicaId:
        return self.peer, self.store, self.incarnation


class SurveyedLog(NamedTuple):
    """What reading one surviving store has shown about the group's log.

    The log may have a suspect tail; see `GroupLog.suspect`.

    Attributes:
        configurations: The log's latest two configurations, since the newer one may be uncommitted. Empty
            if the log is unusable.
        has_lost_config: Whether one of these two configurations is in the suspect tail, so that its members
            are unknown.
        repairable: Whether the only problem is corrupt entries, which other replicas may have.
        held_until: The last position that the log is known to have held, readable or not.
        acked_positions: The highest position that this replica saw each other replica acknowledge.
        snapshot_problem: Why the log lacks the snapshot that it needs to be chosen, or "".
        applied: The last entry of the newest snapshot that the log does not record. It was committed.
        reached: Like ``held_until``, but including a suspect tail and what is known outside the store.
        state: The log's bounds and terms, if they are readable.
    """

    record: SurvivingStore
    group: bytes = b""
    cluster_id: bytes = b""
    configurations: Sequence[Configuration] = ()
    has_lost_config: bool = False
    repairable: bool = False
    held_until: Cursor = Cursor()
    acked_positions: Sequence[tuple[Replica, Cursor]] = ()
    snapshot_problem: str = ""
    applied: Cursor = Cursor()
    reached: Cursor = Cursor()
    state: LogState | None = None


def survey_store(
    url: str,
    choose: Callable[[list[bytes]], list[bytes]],
    report: ProgressCallback,
    snapshots: Sequence[str] = (),
) -> SurveyedLog:
    """Read and verify the group's log in one store. See `make_plan` for the arguments."""
    display_url = StorageURL.parse(url).text()
    try:
        with open_offline(url) as store:
            engine = store.shared
            groups = choose(list_groups(engine))
            if len(groups) != 1:
                raise ConfigError(
                    f"{display_url} holds {len(groups)} logs; select one with --group"
                )
            surveyed = _read(display_url, engine, groups[0], report)
            if not surveyed.record.store:
                return surveyed
            inspected = inspect_log(engine, groups[0])
            log = inspected.log
            saved = find_saved_state(url, snapshots, engine, log)
            surveyed = _add_outside(surveyed, inspected, saved, read_mark(engine, groups[0]))
            if surveyed.record.problem or surveyed.record.saved_index:
                return surveyed
            places = [*snapshots, *recorded_snapshots(engine)]
            try:
                find_snapshot(log, search_snapshots(url, places, log, engine.keys))
            except (*SNAPSHOT_ERRORS, CorruptEntry) as error:
                return surveyed._replace(snapshot_problem=str(error))
            return surveyed
    except CorruptEntry as error:
        return SurveyedLog(
            SurvivingStore(url=display_url, problem=f"it cannot be opened: {error.reason}")
        )


def _add_outside(
    surveyed: SurveyedLog, inspected: InspectedLog, saved: SavedState | None, mark: Cursor | None
) -> SurveyedLog:
    """Return ``surveyed``, updated with the snapshot and last acknowledged position found outside the store.

    If the snapshot is newer than the log, the recovery considers the snapshot in place of the log.
    """
    log, record = inspected.log, surveyed.record
    applied = saved.position if saved is not None else Cursor()
    suspect = Cursor(log.suspect_term, record.suspect) if record.suspect else Cursor()
    unsearched = record.no_watermark and mark is None and saved is None
    surveyed = surveyed._replace(
        record=msgspec.structs.replace(record, unsearched=unsearched),
        applied=applied,
        reached=max(surveyed.held_until, suspect, applied, mark or Cursor()),
        state=log.slot.state,
    )
    if saved is None or applied <= record.position or find_problem(inspected):
        return surveyed
    return surveyed._replace(
        record=msgspec.structs.replace(
            record, saved_term=applied.term, saved_index=applied.index, problem=""
        ),
        configurations=[each for _, each in saved.snapshot.metadata.configs],
        held_until=max(surveyed.held_until, applied),
    )


def _read(
    display_url: str, engine: EngineStore, group: bytes, report: ProgressCallback
) -> SurveyedLog:
    configurations: Sequence[Configuration] = ()
    try:
        inspected = inspect_log(engine, group)
    except CorruptEntry as error:
        peer, problem = engine.metadata.peer.hex(), f"corrupt: {error.reason}"
        return SurveyedLog(SurvivingStore(url=display_url, peer=peer, problem=problem), group)
    hard_state, last_id = inspected.log.hard_state, inspected.log.last_id
    corruption = find_corruption(inspected, report)
    problem = find_problem(inspected)
    # A log that awaits repair by a leader still has its later entries, and may be the longest.
    repairable = bool(corruption) and not (problem or (inspected.loss and not inspected.repair_end))
    if not problem:
        problem = corruption
        with suppress(CorruptEntry):  # `corruption` already reports this
            read = [
                read_config(inspected.log, inspected.log.snapshot, index)
                for index in _intact_configs(inspected)
            ]
            configurations = [each for each in read if each is not None]
            if len(configurations) < len(read):
                problem = "a configuration entry that its hard state refers to is missing"
    record = SurvivingStore(
        url=display_url,
        peer=bytes(inspected.log.identity.peer).hex(),
        store=hard_state.store.hex(),
        incarnation=hard_state.incarnation,
        term=hard_state.term,
        last_term=last_id.term,
        last_index=last_id.index,
        checksum=f"{last_id.checksum:08x}",
        suspect=inspected.log.suspect.end if inspected.log.suspect is not None else 0,
        no_watermark=engine.header is None,
        problem=problem,
    )
    has_lost_config = len(_intact_configs(inspected)) < len(hard_state.configs)
    held_until = max(last_id.cursor, inspected.mark.cursor)
    if inspected.repair_end:
        held_until = max(held_until, Cursor(inspected.log.suspect_term, inspected.repair_end))
    return SurveyedLog(
        record,
        group,
        hard_state.cluster_id,
        configurations,
        has_lost_config,
        repairable,
        held_until,
        hard_state.acked_positions,
    )


def find_snapshot(log: GroupLog[Any], files: SnapshotFiles) -> SnapshotRef | None:
    """Return the snapshot with which a log can start a new cluster; see `SnapshotFiles.find_usable`."""
    ref = files.find_usable(log)
    if ref is not None and ref.last_included.index > log.last_id.index:
        raise CorruptEntry(
            log.last_id.index + 1,
            "the snapshot holds more than the intact entries; keep it with `mosaik log backup "
            "--salvage` and `mosaik log restore --new-cluster`",
        )
    return ref


def _intact_configs(inspected: InspectedLog) -> tuple[int, ...]:
    """Return the indexes of the latest membership entries, except those in a corrupt end of the log."""
    suspect = inspected.log.suspect
    return tuple(i for i in inspected.log.hard_state.configs if suspect is None or i not in suspect)


def find_corruption(inspected: InspectedLog, report: ProgressCallback) -> str:
    """Read the whole log and describe its first corruption, or return an empty string.

    Corruption after the last entry that is known to be acknowledged is ignored, because recovery cuts it off.
    """
    for corruption in scan_inspected_log(
        inspected, index_reporter(inspected.log.last_pruned.index, report)
    ):
        if not corruption.suspect:
            return f"corrupt: {corruption}"
    return ""


def find_problem(inspected: InspectedLog) -> str:
    """Explain why the log cannot start a new cluster even if it is intact, or return ""."""
    log, hard_state = inspected.log, inspected.log.hard_state
    if hard_state.quarantine:
        return "it is quarantined: it is an unfinished copy, or its disk was rolled back"
    if hard_state.abandon:
        return "its cluster was being abandoned in favor of another"
    if not is_bootstrapped(intact_header(log.identity, log)):
        return "its cluster was never bootstrapped"
    if hard_state.fenced:
        return FENCED
    return ""


def mark_stale(logs: Sequence[SurveyedLog]) -> list[SurveyedLog]:
    """Return the logs, marking as stale each one that is behind what another replica saw it acknowledge."""
    observations = [(each.record, acked) for each in logs for acked in each.acked_positions]

    def evidence(store: SurvivingStore) -> str:
        position = Cursor(store.term, max(store.last_index, store.suspect))
        for other, (replica, acked) in observations:
            if replica_ids([replica]) == {store.id} and position.is_behind(acked):
                return f"{other.url} saw it at {acked}, and it is at {position}"
        return ""

    return [
        each._replace(record=msgspec.structs.replace(each.record, stale=evidence(each.record)))
        for each in logs
    ]


def replica_ids(replicas: Iterable[Replica]) -> set[ReplicaId]:
    """Return each replica's id in the form of a recovery plan: (peer id, store id, incarnation)."""
    return {(each.peer.hex(), each.store.hex(), each.incarnation) for each in replicas}
