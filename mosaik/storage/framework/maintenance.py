"""Operations that offline tools perform on the logs of an `EngineStore`.

They work on logs that no group has open, including logs that are too corrupt to be opened.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from msgspec.structs import replace

from mosaik.errors import CorruptEntry, StorageMismatch, StorageUnavailable
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import HardState, LogId, SnapshotRef, WriteBatch
from mosaik.storage.contract import LogIdentity
from mosaik.storage.engine import Change, Engine
from mosaik.storage.framework.batch import plan_batch
from mosaik.storage.framework.crash_recovery import (
    describe_stale_metadata,
    is_readable_after_fault,
    last_stored_index,
    rebuild_term_starts,
    state_from_metadata,
)
from mosaik.storage.framework.format.encrypted import EncryptedEngine
from mosaik.storage.framework.format.metadata import (
    STORE_KEY,
    LogMetadata,
    StoreMetadata,
    log_metadata_codec,
    store_metadata_codec,
)
from mosaik.storage.framework.format.watermark import Mark
from mosaik.storage.framework.log import GroupLog
from mosaik.storage.framework.ownership import reset_log_metadata
from mosaik.storage.framework.repair import pruned_metadata, uncovered_segments
from mosaik.storage.framework.rollback import successor_store
from mosaik.storage.framework.state import LogSlot
from mosaik.storage.framework.store import EngineStore
from mosaik.storage.framework.verify import Finding, scan_entries, suspect_finding


class InspectedLog(NamedTuple):
    """A log as it is stored, read without the checks that opening it would apply.

    Attributes:
        log: A read-only view that ends at the last valid entry.
        mark: The last acknowledged entry according to the watermark file. All zero if that is unknown.
        error: Why the end of the log cannot be read at all, or None if it can.
        loss: A description of other acknowledged data that is missing, such as a vote. Empty if none is.
        repair_end: If the only loss is entries that are recorded as corrupt and await a repair, the index of
            the last stored entry, readable or not. Otherwise 0.
    """

    log: GroupLog[Any]
    mark: LogId
    error: CorruptEntry | None
    loss: str
    repair_end: int


def list_groups(store: EngineStore) -> list[bytes]:
    """Return the groups whose log the store holds or should hold, corrupt or not."""
    with store.exclusive(), store.access.translate_errors():
        return store.catalog.groups()


def survey_logs(store: EngineStore) -> list[tuple[bytes, LogIdentity | CorruptEntry]]:
    """Return the group id of each stored or lost log, with its identity or the error from reading it."""
    logs: list[tuple[bytes, LogIdentity | CorruptEntry]] = []
    with store.exclusive(), store.access.translate_errors():
        for group in store.catalog.groups():
            try:
                logs.append((group, store.catalog.get(group).identity))
            except CorruptEntry as error:
                logs.append((group, error))
    return logs


def inspect_log(store: EngineStore, group: bytes, after: LogId | None = None) -> InspectedLog:
    """Return a log as it is stored, corrupt or not. Writes nothing.

    With ``after``, the log appears to be pruned up to that entry, which hides any corruption before it.
    """
    catalog = store.catalog
    with store.exclusive(group) as engine, store.access.translate_errors():
        metadata, end_error, stored_end = catalog.get(group), None, 0
        try:
            if after is not None:
                metadata = _pruned_metadata(store, engine, metadata, after)
            if metadata.faulty_index:
                stored_end = last_stored_index(metadata, engine.last_segment(group))
                starts = rebuild_term_starts(metadata, catalog.segments(group), stored_end)
                metadata = replace(metadata, term_starts=starts)
            # The check against the mark would refuse a corrupt log. The caller compares instead.
            state = catalog.state(metadata, unchecked=True)
        except CorruptEntry as error:
            end_error = error
            state = state_from_metadata(metadata)
        mark = catalog.mark(group)
    loss = describe_stale_metadata(metadata, mark)
    repair_end = max(metadata.faulty_index, stored_end) if metadata.faulty_index and not loss else 0
    if repair_end:
        # This holds even if every entry is readable again, until `clear_faulty` has confirmed that.
        loss = f"entry {metadata.faulty_index} was corrupt, and the log waits for a leader to supply it"
    log: GroupLog[Any] = GroupLog(store, LogSlot(metadata.identity, state, read_only=True), None)
    return InspectedLog(log, mark.last_id, end_error, loss, repair_end)


def _pruned_metadata(
    store: EngineStore, engine: Engine, metadata: LogMetadata, last: LogId
) -> LogMetadata:
    """Return a log's metadata after pruning up to ``last``, without reading the pruned entries."""
    group = metadata.identity.group
    stored_end = last_stored_index(metadata, engine.last_segment(group))
    pruned = pruned_metadata(
        metadata, last, max(stored_end, store.catalog.mark(group).last_id.index)
    )
    return replace(pruned, revision=metadata.revision)  # A higher one would hide stale metadata.


def scan_inspected_log(
    inspected: InspectedLog, report: Callable[[int], None] | None = None
) -> Iterator[Finding]:
    """Read every entry that is stored or was acknowledged, and yield each range of corrupt ones.

    This extends the view ``inspected.log`` to the last acknowledged index. ``report`` is called
    periodically with the index reached.
    """
    log, mark = inspected.log, inspected.mark
    last_valid, suspect = log.last_id.index, log.suspect
    last = max(last_valid, mark.index, inspected.repair_end)
    if inspected.error is not None:
        yield Finding(0, 0, f"the end of the log cannot be read: {inspected.error.reason}")
    if inspected.loss:
        yield Finding(0, 0, inspected.loss)
    if last > last_valid:
        # These entries were acknowledged, so each one is read and reported individually.
        log.slot.state = replace(log.slot.state, last_id=mark._replace(index=last))
    yield from scan_entries(log, last, last_valid, report)
    if log.last_pruned.index < mark.index and _contradicts_mark(log, mark):
        yield Finding(mark.index, mark.index, "it is not the entry that was acknowledged")
    if suspect is not None and suspect.end > last:
        yield suspect_finding(last + 1, suspect.end)


def _contradicts_mark(log: GroupLog[Any], mark: LogId) -> bool:
    """Return True if ``mark``, the last acknowledged entry, differs from the readable entry at its index."""
    try:
        entry = log.get(mark.index)
    except CorruptEntry, StorageUnavailable:
        return False  # The scan has reported it as corrupt already.
    return entry is not None and (entry.term, entry.checksum) != (mark.term, mark.checksum)


def clear_faulty(store: EngineStore, group: bytes) -> bool:
    """Remove the record that a log has a corrupt entry, if every stored entry is readable again.

    This undoes `LogRepair.mark_faulty`. Return True if the record was removed.
    """
    with store.exclusive(group) as engine:
        with store.access.translate_errors():
            metadata = _cleared_metadata(store, engine, group)
        if metadata is not None:
            store.access.transact(
                engine, [Change(log=group, meta=log_metadata_codec.encode(metadata))]
            )
        return metadata is not None


def _cleared_metadata(store: EngineStore, engine: Engine, group: bytes) -> LogMetadata | None:
    """Return the log's metadata without the record of its corrupt entry.

    Return None if there is no such record, or if entries are still corrupt or missing.
    """
    metadata, segments = store.catalog.get(group), store.catalog.segments(group)
    stored_end = last_stored_index(metadata, engine.last_segment(group))
    if not metadata.faulty_index or not is_readable_after_fault(metadata, segments, stored_end):
        return None
    # The hard state was maintained for the shortened log. It can name only those configuration entries of
    # the restored part that it named before the fault.
    hard_state = replace(metadata.hard_state, configs=metadata.hard_state.configs[-2:])
    starts = rebuild_term_starts(metadata, segments, stored_end)
    metadata = replace(metadata, hard_state=hard_state, term_starts=starts, faulty_index=0)
    try:
        state = store.catalog.state(metadata)
    except CorruptEntry:
        return None  # The end of the log is missing.
    state = replace(state, revision=metadata.revision + 1)
    return state.metadata(metadata.store, metadata.identity)


def record_snapshot(
    store: EngineStore, group: bytes, snapshot: SnapshotRef, *, prune: bool
) -> None:
    """Make a closed log refer to another stored snapshot, and optionally prune the log up to that snapshot.

    The pruned entries may be corrupt. The caller must know that the snapshot belongs to this log. If
    the end of the log would still be corrupt, this raises and changes nothing.
    """
    with store.exclusive(group) as engine:
        with store.access.translate_errors():
            metadata, last = (
                replace(store.catalog.get(group), snapshot=snapshot),
                snapshot.last_included,
            )
            change = Change(log=group)
            if prune:
                metadata = _pruned_metadata(store, engine, metadata, last)
                # With a suspect tail, the hard state may name more configurations than a snapshot has.
                hard, covered = metadata.hard_state, dict(snapshot.metadata.configs)
                configs = tuple(at for at in hard.configs if at > last.index or at in covered)
                metadata = replace(metadata, hard_state=replace(hard, configs=configs))
                rest = uncovered_segments(store.catalog.segments(group), last)
                kept = [(each.first, each.blob) for each in rest]
                change = Change(log=group, delete_below=last.index + 1, segments=kept)
            state = replace(store.catalog.state(metadata), revision=metadata.revision + 1)
        meta = log_metadata_codec.encode(state.metadata(metadata.store, metadata.identity))
        store.access.transact(engine, [replace(change, meta=meta)])
        store.marks.acknowledge(group, state.mark)
        store.marks.flush()


def reset_log(store: EngineStore, group: bytes) -> HardState | None:
    """Replace a log, corrupt or not, with an empty log whose new store id makes it another replica.

    Returns the new log's persistent Raft state, or None if the old log's identity cannot be read. The log is
    then only deleted, and its node creates a new one at the next start.
    """
    with store.exclusive(group) as engine:
        store_id, next_store_metadata = _successor(store, group)
        metadata = None
        with suppress(CorruptEntry):
            old = store.catalog.get(group)
            metadata = reset_log_metadata(old, store_id)
        meta = log_metadata_codec.encode(metadata) if metadata is not None else b""
        _replace_log(store, engine, Change(log=group, drop=True, meta=meta), next_store_metadata)
        # The mark goes last. After a crash, a corrupt log without its mark would appear complete.
        store.marks.remove(group)
        return metadata.hard_state if metadata is not None else None


def start_new_cluster(
    store: EngineStore,
    group: bytes,
    hard_state: HardState,
    entry: Entry[Any],
    snapshot: SnapshotRef | None,
    *,
    replaces_log: bool = False,
) -> None:
    """Make the valid part of a log the beginning of a new cluster; see `mosaik.admin.force_new`.

    ``entry`` is appended after the last valid one. ``snapshot`` is already stored with the new cluster
    id. With ``replaces_log``, the entry follows the snapshot instead, and all others are deleted.
    """
    with store.exclusive(group) as engine:
        metadata = store.catalog.get(group)
        segments = store.catalog.segments(group)
        previous = LogId(entry.term, entry.index - 1, entry.previous)
        batch: WriteBatch[Any]
        if replaces_log:
            state, batch = (
                state_from_metadata(metadata),
                WriteBatch(reset_to=previous, entries=[entry]),
            )
        else:
            state = store.catalog.state(metadata)
            batch = WriteBatch(truncate_from=entry.index, entries=[entry])
            if state.last_id != previous:
                raise StorageMismatch("the log has changed since the plan was made", url=store.url)
        state, identity = (
            replace(state, hard_state=hard_state, snapshot=snapshot),
            metadata.identity,
        )
        store_id, next_store_metadata = _successor(store, group)
        plan = plan_batch(
            batch, state, segments, store=store.metadata.store, identity=identity, url=store.url
        )
        state = replace(plan.new_state, revision=metadata.revision + 1)
        meta = log_metadata_codec.encode(state.metadata(store_id, identity))
        if replaces_log:
            # The mark may lie beyond the snapshot. After a crash, the new log would then seem corrupt.
            store.marks.acknowledge(group, Mark(previous, metadata.revision))
            store.marks.flush()
        _replace_log(store, engine, replace(plan.change, meta=meta), next_store_metadata)
        store.marks.acknowledge(group, state.mark)
        store.marks.flush()


def change_key(store: EngineStore, engine: EncryptedEngine) -> None:
    """Encrypt a store again with the first configured key, if it has data under older keys.

    No log may be open.
    """

    def record_keys(*key_ids: str) -> None:
        store.access.metadata = replace(store.metadata, key_ids=key_ids)
        store.access.transact(
            engine, [Change(log=STORE_KEY, meta=store_metadata_codec.encode(store.metadata))]
        )

    new = store.keys[0].id
    if previous := [each for each in store.metadata.key_ids if each != new]:
        record_keys(new, *previous)
        for change in engine.rewrites():
            store.access.transact(engine, [change])
        record_keys(new)


def _successor(store: EngineStore, group: bytes) -> tuple[bytes, StoreMetadata]:
    """Return the store id for the metadata of a log that is being replaced, and the store's new metadata.

    A new id tells the node that its watermark, the local file that records what a remote store has
    acknowledged, no longer applies. If this process has that file, it updates the file instead, and both
    values stay as they are.
    """
    if store.header is None and store.remote is not None:
        return successor_store(store.catalog.engine, store.metadata, group, store.url)
    return store.metadata.store, store.metadata


def _replace_log(
    store: EngineStore, engine: Engine, change: Change, metadata: StoreMetadata
) -> None:
    """Commit a log's change and the store's own metadata in one transaction."""
    changes = [change]
    if metadata != store.metadata:
        changes.append(Change(log=STORE_KEY, meta=store_metadata_codec.encode(metadata)))
    store.access.transact(engine, changes)
    store.access.metadata = metadata
