"""The snapshots of one open log: which are valid, which may be deleted, and how far to prune.

Theory of operation
-------------------
A snapshot is first durable in the snapshot store, then pending while the core records it in the
log, and then recorded. Only the log's durable record says which snapshot a restart needs. So a file
is deleted only when it is neither recorded nor pending, and nothing is deleted while a file is being
written. After a crash or a failed write, the record is read again and the rest are leftovers.

A file of a cluster that this log is not known to have belonged to is never deleted. The log may be new
by mistake, or restored from a backup, while another store still needs that file.

A file of entries that the log lacks stays until a snapshot of them is recorded. It may be their last copy;
see `mosaik.replica.snapshots.rescue`.

The log is pruned up to the oldest of the newest ``keep`` snapshots. Every kept snapshot can therefore be
restored and continued from the log. Entries that a member still needs to catch up are not pruned, so that it
does not need a second snapshot after the first. Every voter keeps them, because it may become the leader.
That protection has a limit of `MIN_HELD_BYTES` or more. A continuous backup protects entries in the same way,
by a `LogHold` with a limit of its own. Both limits are lower if the disk has no room; see
`mosaik.services.disk_room`.

A machine whose log is slow to replay takes snapshots more often. The manager then retains more entries, so
that its log is not shorter.
"""

import asyncio
from bisect import insort
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from contextlib import asynccontextmanager, contextmanager, suppress
from math import inf
from typing import Final

from mosaik._util.logging import get_logger
from mosaik.errors import CorruptEntry
from mosaik.primitives.hard_state import LogId, SnapshotRef
from mosaik.replica.service import LogHold
from mosaik.replica.snapshots.policy import SnapshotPolicy
from mosaik.storage.snapshots.archive import SnapshotArchive

log = get_logger("mosaik.groups")

#: The bytes of log that are retained for a member that is catching up. The limit is higher if
#: `_HELD_INTERVALS` intervals between snapshots take more.
MIN_HELD_BYTES: Final = 64 * 1024 * 1024
_HELD_INTERVALS: Final = 4
#: Seconds to wait for the log to record a snapshot.
RECORD_TIMEOUT: Final = 30.0
#: The empty state before the first entry. It has no file.
_START: Final = SnapshotRef(LogId(), "", 0, b"")


def index_of(snapshot: SnapshotRef | None) -> int:
    """Return the index of a snapshot's last entry, or 0 for None."""
    return snapshot.last_included.index if snapshot is not None else 0


class Inventory:
    """Tracks the snapshot files of one open log, and decides which to keep and how far to prune the log.

    Args:
        checksum_at: Returns the checksum of the log's entry at an index, or 0 if it has none.
        on_changed: Called when more may be pruned or deleted.
        clusters: The clusters whose files may be deleted. The inventory adds those of this log.
        hold: The entries that the continuous backup still needs.

    Attributes:
        recorded: The snapshot that the log durably names as the one to restart from.
        pruned_index: The index up to which the log is durably pruned.
        pruning_to: The highest index up to which the core was asked to prune.
        valid: The snapshots from which the log continues and that are not known to be corrupt,
            oldest first.
        room: The bytes of log that the disk can spare for entries that are kept from being pruned.
            It can only lower the usual limits on such entries.
        has_garbage: True if `delete_unused` may find something to delete.
        log_changed: Set when the log records another snapshot or is pruned. The waiter clears it.
    """

    def __init__(
        self,
        archive: SnapshotArchive,
        policy: SnapshotPolicy,
        checksum_at: Callable[[int], Awaitable[int]],
        on_changed: Callable[[], None],
        clusters: set[bytes] | None = None,
        hold: LogHold | None = None,
    ) -> None:
        #: The unrecorded snapshots of entries that the log lacked when it was opened.
        self._ahead: list[SnapshotRef] = []
        #: The snapshots that could not be compared with the log, because their last entry is corrupt.
        self._unmatched: list[SnapshotRef] = []
        self.archive: Final = archive
        self._policy = policy
        self._checksum_at = checksum_at
        self._on_changed = on_changed
        self.recorded: SnapshotRef | None = None
        self.pruned_index = 0
        self.pruning_to = 0
        self.valid: list[SnapshotRef] = []
        self.has_garbage = False
        self.log_changed: Final = asyncio.Event()
        self._pending: list[SnapshotRef] = []
        self._pinned: list[SnapshotRef] = []
        self._clusters = clusters if clusters is not None else set[bytes]()
        self.hold: Final = hold
        self.room = inf
        self._writers = 0
        self._deleting = asyncio.Lock()
        #: The index of each snapshot from the last pruned one on, and the bytes applied up to it.
        self.marks: deque[tuple[int, int]] = deque()

    @property
    def is_recorded_invalid(self) -> bool:
        """True if the snapshot from which the log would restart is corrupt or missing.

        A new snapshot should then replace it.
        """
        return self.recorded is not None and self.recorded not in self.valid

    def is_pending(self, snapshot: SnapshotRef) -> bool:
        """Return True if this snapshot is stored, and may yet be recorded as the one to restart from."""
        return snapshot in self._pending

    def update(self, recorded: SnapshotRef | None, pruned_index: int) -> None:
        if recorded is None:  # The log is new or was erased.
            self.valid = []
            self.marks.clear()
            self.pruning_to = 0
        elif recorded != self.recorded:
            self._add_valid(recorded)
            self._clusters.add(recorded.metadata.cluster_id)
        self.recorded, self.pruned_index = recorded, pruned_index
        self._pending = [each for each in self._pending if self._may_be_recorded(each)]
        self.valid = [each for each in self.valid if index_of(each) >= pruned_index]
        self._ahead = [each for each in self._ahead if index_of(each) > index_of(recorded)]
        while len(self.marks) > 1 and self.marks[1][0] <= pruned_index:
            self.marks.popleft()
        self.has_garbage = True
        self.log_changed.set()

    async def wait_for_log(self, condition: Callable[[], bool]) -> bool:
        """Wait for a condition on the log's durable state. Return False after `RECORD_TIMEOUT`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(RECORD_TIMEOUT):
                while not condition():
                    self.log_changed.clear()
                    await self.log_changed.wait()
        return condition()

    def _may_be_recorded(self, snapshot: SnapshotRef) -> bool:
        recorded = self.recorded
        return recorded is None or (
            snapshot != recorded and index_of(snapshot) >= index_of(recorded)
        )

    def _add_valid(self, snapshot: SnapshotRef) -> None:
        others = [each for each in self.valid if index_of(each) != index_of(snapshot)]
        self.valid = sorted([*others, snapshot], key=index_of)

    def add_pending(self, snapshot: SnapshotRef) -> None:
        """Protect a new snapshot from deletion until the log has recorded it or a newer one.

        Call this within `writing`.
        """
        self._clusters.add(snapshot.metadata.cluster_id)
        if snapshot == self.recorded:  # The file replaced a corrupt one of the same name.
            self._add_valid(snapshot)
        elif self._may_be_recorded(snapshot):
            self._pending.append(snapshot)

    def mark(self, index: int, applied_bytes: int) -> None:
        """Note how many bytes of entries had been applied up to a snapshot's ``index``.

        `prunable` uses these notes to limit the bytes of log that are kept for slow members and
        backups.
        """
        insort(self.marks, (index, applied_bytes))

    def discard(self, snapshot: SnapshotRef) -> None:
        """Stop relying on a snapshot that is corrupt or missing."""
        self.valid = [each for each in self.valid if each != snapshot]

    def confirm(self, snapshot: SnapshotRef) -> None:
        """Treat ``snapshot`` as valid again after a successful read, if the log restarts from it."""
        if snapshot == self.recorded:
            self._add_valid(snapshot)

    @contextmanager
    def pin(self, snapshot: SnapshotRef) -> Generator[None]:
        """During the block, do not delete this `valid` snapshot, or prune the log entries after it.

        The entries are protected only up to a size limit.
        """
        self._pinned.append(snapshot)
        try:
            yield
        finally:
            self._pinned.remove(snapshot)
            self.has_garbage = self.has_garbage or snapshot != self.recorded
            self._on_changed()

    @contextmanager
    def pin_newest(self, applied: int) -> Generator[SnapshotRef | None]:
        """Yield the newest snapshot up to the index ``applied``, and protect it and the later entries.

        If there is none, yield None and protect the whole log from pruning. A snapshot that the log has yet
        to record counts too, because pruning up to it may already have been requested.
        """
        local = [each for each in (*self._pending, *self.valid) if index_of(each) <= applied]
        newest = max(local, key=index_of, default=None)
        with self.pin(newest or _START):
            yield newest

    @contextmanager
    def pin_oldest(self, applied: int) -> Generator[SnapshotRef | None]:
        """Yield the oldest usable snapshot up to index ``applied``, and protect it and the later entries.

        If the log was never pruned, or there is no such snapshot, yield None and protect the whole log from
        pruning.
        """
        start = max(self.pruned_index, self.pruning_to)
        local = [
            each for each in (*self._pending, *self.valid) if start <= index_of(each) <= applied
        ]
        oldest = min(local, key=index_of, default=None) if start else None
        with self.pin(oldest or _START):
            yield oldest

    @asynccontextmanager
    async def writing(self) -> AsyncGenerator[None]:
        """Prevent the deletion of snapshot files during the block, in which the caller writes a new one."""
        async with self._deleting:
            self._writers += 1
        try:
            yield
        finally:
            self._writers -= 1
            self._on_changed()

    async def scan(self, cluster_id: bytes) -> list[Exception]:
        """List the snapshot store, and add the snapshots that fit this log to `valid`.

        A snapshot fits if the log has all entries after it. Return the errors that occurred while reading the
        files.
        """
        errors: list[Exception] = []
        found = await self.archive.list(errors.append, skip={each.name for each in self.valid})
        self._clusters.add(cluster_id)
        self._ahead = [each for each in found if await self._is_ahead(each, cluster_id)]
        for snapshot in found:
            is_continued = await self._is_continued(snapshot) or snapshot == self.recorded
            if is_continued and index_of(snapshot) not in map(index_of, self.valid):
                self._add_valid(snapshot)
        self.has_garbage = True
        return errors

    async def _is_ahead(self, snapshot: SnapshotRef, cluster_id: bytes) -> bool:
        _, index, checksum = snapshot.last_included
        if snapshot.metadata.cluster_id != cluster_id or index <= index_of(self.recorded):
            return False
        with suppress(CorruptEntry):
            return await self._checksum_at(index) != checksum
        return True

    async def _is_continued(self, snapshot: SnapshotRef) -> bool:
        """Return True if the log can continue from the snapshot: it has its last entry and all later ones."""
        recorded, (_, index, checksum) = self.recorded, snapshot.last_included
        if recorded is None or snapshot.metadata.cluster_id != recorded.metadata.cluster_id:
            return False
        with suppress(CorruptEntry):
            is_in_log = index <= index_of(recorded) and await self._checksum_at(index) == checksum
            return is_in_log and index >= self.pruned_index
        if snapshot not in self._unmatched:
            self._unmatched.append(snapshot)
        return False

    def prune_target(self, new: SnapshotRef) -> int:
        """Return the index up to which the log may be pruned once the snapshot ``new`` is in use.

        That is the index of the oldest snapshot that the policy keeps, or 0 while there are too few.
        """
        indices = sorted({*map(index_of, self.valid), index_of(new)})
        keep = self._policy.keep
        return indices[-keep] if len(indices) >= keep else 0

    def prunable(self, target: int, retain_index: int, applied_bytes: int, state_size: int) -> int:
        """Return how far, up to ``target``, the log can be pruned without harming slow members.

        ``retain_index`` is the lowest index that a connected member needs, or 0. ``state_size`` is the
        size of the newest snapshot before compression.
        """
        held = retain_index - 1 if retain_index else target
        interval = max(self._policy.size, self._policy.log_ratio * state_size)
        limit = min(max(MIN_HELD_BYTES, _HELD_INTERVALS * interval), self.room)
        if (hold := self.hold) is not None:
            target = self._limited(target, hold.after, applied_bytes - min(hold.limit, self.room))
        pinned = min(map(index_of, self._pinned), default=target)
        return self._limited(target, min(held, pinned), applied_bytes - limit)

    def _limited(self, target: int, held: int, oldest_bytes: float) -> int:
        """Return how far to prune: ``target``, or less so that the entries after index ``held`` remain.

        To limit the log's size, entries do not remain if they were applied before the total of applied bytes
        had reached ``oldest_bytes``.
        """
        expired = [index for index, at in self.marks if at < oldest_bytes]
        return min(target, max([held, *expired]))

    @property
    def can_delete(self) -> bool:
        """True if there may be snapshot files to delete, and no file is being written."""
        return self.has_garbage and not self._writers

    async def delete_unused(self, retain_index: int) -> None:
        """Delete the files that nothing needs, unless a file is being written."""
        async with self._deleting:
            if not self.can_delete:
                return
            self.has_garbage = False
            newest = self.valid[-self._policy.keep :]
            # A member that was offered a snapshot needs it, even between two attempts to download it.
            self.valid = [
                each
                for each in self.valid
                if each in newest or each in self._pinned or index_of(each) + 1 == retain_index
            ]
            recorded = [] if self.recorded is None else [self.recorded]
            needed = [*recorded, *self.valid, *self._pending, *self._pinned]
            if self.is_recorded_invalid:
                needed += self._unmatched  # Each may be the last copy of that entry.
            await self.archive.retain([*needed, *self._ahead], self._clusters)

    async def delete_before(self, index: int) -> list[str] | None:
        """Delete the snapshots from before the log index ``index``, and return the names of leftover files.

        Those are files that this log may not delete. Return None if the log, a backup or a transfer still
        needs an older snapshot, or if a file is being written.
        """
        if min([self.pruned_index, *map(index_of, self._pinned)]) < index:
            return None
        self.has_garbage = True
        await self.delete_unused(0)
        async with self._deleting:
            if self.has_garbage or self._writers:
                return None
            return await self.archive.names_except([*self.valid, *self._pending, *self._pinned])
