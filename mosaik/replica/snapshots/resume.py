"""Resuming a state machine that keeps its own durable state, without replaying the log.

Theory of operation
-------------------
At the start of a group, `StateMachine.last_applied` names the last command in the machine's state.
The chained checksum in that `LogId` covers all earlier entries, so it tells this log from that of
another cluster, which reuses the terms and indices. Only committed entries are applied, so a match
also proves that the log is committed up to there.

The session table and the snapshot metadata are not in the machine. They are rebuilt from the checkpoint,
or else from the recorded snapshot, and the entries after it, without calling the machine. That yields
everything except the results of session commands. Results that were acknowledged since are not needed. If a
client or an idempotency key may still ask for another one, only a replay can compute it.

There are three outcomes:

* The machine is *resumed* after its last command.
* It is *rebuilt* like any other machine, from a checkpoint, a snapshot or the start of the log.
* It is *refused* and left untouched, because it holds commands that the log does not have. It may be
  their only copy.

All this happens before the core is attached, so the log and the snapshots do not change meanwhile.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

import msgspec

from mosaik.consensus import advance_metadata, starts_cluster
from mosaik.errors import ApplyError, InvalidSnapshot, SnapshotUnavailable, StorageMismatch
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.hard_state import LogId, SnapshotMetadata
from mosaik.primitives.page_file import UnreadablePage
from mosaik.primitives.session_header import SessionOp, unwrap
from mosaik.replica.apply.applier import READ_BYTES, AnyMachine
from mosaik.replica.log.open import OpenedLog, log_id_at
from mosaik.replica.sessions.idempotency import limits_after
from mosaik.replica.sessions.keys.pages import PageStore
from mosaik.replica.sessions.session_table import (
    SessionImage,
    SessionTable,
)
from mosaik.replica.snapshots import contents
from mosaik.state_machine.values.result_codec import NO_OUTCOME
from mosaik.storage import GroupLog
from mosaik.storage.snapshots.archive import SnapshotArchive


class ResumePoint(NamedTuple):
    """The position and bookkeeping from which applying continues, for a state that is already loaded.

    ``last`` is the entry of the machine's last command, or the snapshot's last entry if no command lies
    between them. ``metadata`` and ``sessions`` are as of that entry. ``size`` is the bytes of the entries
    between the log's snapshot and that entry.
    """

    last: LogId
    metadata: SnapshotMetadata
    sessions: SessionImage
    size: int


def may_be_durable(machine: AnyMachine) -> bool:
    """Return True if the machine may store its own state on disk: it overrides ``last_applied``."""
    return type(machine).last_applied is not AnyMachine.last_applied


def read_last_applied(machine: AnyMachine) -> LogId | None:
    """Return the log position of the last command in the machine's own durable state, or None.

    Raise `ApplyError` if the machine's ``last_applied()`` fails.
    """
    try:
        reported = machine.last_applied()
        last = msgspec.convert(None if reported is None else list(reported), LogId | None)
    except Exception as error:  # Application code may raise anything.
        raise ApplyError(
            f"{type(machine).__name__}.last_applied() failed with {type(error).__name__}: {error}. "
            "It must return the `context.log_id` of the last applied command, or None",
            index=0,
        ) from error
    return last if last is not None and last.index else None


async def find_resume_point(
    machine: AnyMachine,
    last: LogId,
    opened: OpenedLog,
    archive: SnapshotArchive | None,
    is_stopping: Callable[[], bool],
    *,
    store: PageStore,
    checkpoint: ResumePoint | None,
) -> ResumePoint | str:
    """Return how to continue a machine whose own durable state ends at ``last``, or why that fails.

    The client sessions are rebuilt from the log's snapshot and the entries after it. If there is a
    ``checkpoint``, it is used instead of that snapshot. The pages of idempotency keys go to ``store``.
    """
    recovered, snapshot = opened.recovered, opened.recovered.snapshot
    if recovered.last_id.index < last.index <= recovered.suspect:
        return "that entry of the log is corrupt"
    if last.index >= recovered.last_pruned.index:
        await _require_in_log(machine, last, opened)
    base = checkpoint or ResumePoint(
        snapshot.last_included if snapshot else LogId(),
        snapshot.metadata if snapshot else SnapshotMetadata(),
        SessionImage.empty(),
        size=0,
    )
    if last.index < base.last.index:
        is_pruned = last.index < recovered.last_pruned.index
        if is_pruned or await _has_command(opened, last.index + 1, base.last.index):
            return f"the {'checkpoint' if checkpoint else 'snapshot'} at index {base.last.index} is newer"
        last = base.last  # The machine has the same state there.
    if checkpoint is None and snapshot is not None:
        if archive is None:
            return "the node has no snapshot store"
        try:
            sessions = await contents.read_sessions(machine, archive, snapshot, store=store)
        except (InvalidSnapshot, SnapshotUnavailable, OSError) as error:
            return f"the sessions cannot be read from the snapshot: {error}"
        base = base._replace(sessions=sessions)
    scan = _Scan(SessionTable(machine, store), base)
    while scan.index < last.index:
        if is_stopping():
            return "the group is stopping"
        try:
            await opened.call(lambda: scan.advance(opened.storage, last.index))
        except UnreadablePage:
            return "a page of its idempotency keys is corrupt"
    sessions = scan.sessions.export()
    if sessions.needs_result_after(base.last.index):
        return "a session may still ask for a result that only a replay can compute"
    return ResumePoint(last, scan.metadata, sessions, scan.size)


async def _require_in_log(machine: AnyMachine, last: LogId, opened: OpenedLog) -> None:
    end = opened.recovered.last_id.index
    if last.index > end:
        problem = f"the log ends at index {end}"
    elif await opened.call(lambda: log_id_at(opened.storage, last.index)) != last:
        problem = "the log has a different entry there"
    else:
        return
    raise StorageMismatch(
        f"{type(machine).__name__} has applied index {last.index} of term {last.term}, but "
        f"{problem}: the log is not durable, was reset or restored from a backup, or belongs to "
        "another cluster. The machine's data was not changed. Start with the log that belongs to it, "
        "or move that data away to have it rebuilt from the group"
    )


async def _has_command(opened: OpenedLog, first: int, last: int) -> bool:
    """Return True if any log entry from ``first`` to ``last`` may have changed the machine's state."""
    metadata = SnapshotMetadata()
    while first <= last:
        entries = await opened.call(
            partial(opened.storage.get_range, first, last, limit=READ_BYTES)
        )
        for entry in entries:
            if entry.kind is EntryKind.VERSION or starts_cluster(metadata, entry.index):
                return True
            metadata = advance_metadata(metadata, entry)
            if entry.kind is EntryKind.COMMAND:
                header, _ = unwrap(entry.payload)
                if header is None or header.op is SessionOp.COMMAND:
                    return True
        first = entries[-1].index + 1
    return False


class _Scan:
    """Rebuilds the session table and the snapshot metadata from log entries, without calling the machine.

    It has read the log up to ``index``. It cannot know the results of the commands.
    """

    def __init__(self, sessions: SessionTable, base: ResumePoint) -> None:
        sessions.load(base.sessions, limits_after(base.metadata))
        self.index = base.last.index
        self.metadata = base.metadata
        self.sessions = sessions
        self.size = base.size

    def advance(self, group_log: GroupLog[Any], last: int) -> None:
        """Add the next batch of log entries, up to index ``last``, to the sessions and the metadata.

        Call this on the store's thread.
        """
        entries = group_log.get_range(self.index + 1, last, limit=READ_BYTES)
        for entry in entries:
            self.size += len(entry.sealed)
            if starts_cluster(self.metadata, entry.index):
                self.sessions.start_cluster(entry.time_ms)
            self.metadata = advance_metadata(self.metadata, entry)
            if entry.kind is EntryKind.CONFIG:
                self.sessions.change_configuration(self.metadata)
                self.sessions.keys.change_limits(limits_after(self.metadata), entry.time_ms)
            header = entry.session if entry.kind is EntryKind.COMMAND else None
            if header and self.sessions.admit(header, entry.index, entry.time_ms) is None:
                self.sessions.record(header, entry.index, entry.time_ms, [None], {0: NO_OUTCOME})
        self.index = entries[-1].index
        self.sessions.keys.tidy(entries[-1].time_ms)
        self.metadata = msgspec.structs.replace(self.metadata, time_ms=entries[-1].time_ms)
