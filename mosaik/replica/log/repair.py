"""Repairs a corrupt log entry before the member uses its log.

An entry that the log's snapshot covers is pruned, and any other is fetched from a peer. Pruning also
removes the intact entries up to the snapshot, so the snapshot is read first. If it is lost, those entries
may be the last copies. They are then pruned only if the state machine has applied them, or a peer has them.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Final

from mosaik._util.logging import get_logger
from mosaik.errors import InvalidSnapshot, SnapshotUnavailable, StorageError, StorageMismatch
from mosaik.primitives.hard_state import LogId, SnapshotRef
from mosaik.replica.log.open import CorruptLog
from mosaik.replica.log.repair_fetch import MAX_WAIT, RepairFetcher
from mosaik.storage.snapshots.archive import SnapshotArchive

log = get_logger("mosaik.groups")

#: Seconds between the checks for a stop, or a stalled store, while a snapshot is read.
_POLL_INTERVAL: Final = 0.25

type _Fault = InvalidSnapshot | SnapshotUnavailable | StorageMismatch


class _UnreadableSnapshot(Exception):
    """The snapshot that ends at ``last`` cannot be read. ``fault`` is None if its store is failing."""

    def __init__(self, last: LogId, fault: _Fault | None) -> None:
        super().__init__(fault or "its store is failing")
        self.last = last
        self.fault = fault


class LogRepair:
    """Repairs corrupt entries in one group's log. ``applied`` returns the machine's last applied index."""

    def __init__(
        self,
        name: str,
        open_store: Callable[[], Awaitable[CorruptLog]],
        open_archive: Callable[[CorruptLog], SnapshotArchive | None],
        applied: Callable[[], int],
        fetcher: RepairFetcher,
        stop: asyncio.Event,
    ) -> None:
        self._name = name
        self._open_store = open_store
        self._open_archive = open_archive
        self._applied = applied
        self._fetcher = fetcher
        self._stop = stop
        # Each remedy is used once for an entry. A repeat means that the disk loses writes.
        self._fetched: set[int] = set()
        self._pruned: set[tuple[int, int]] = set()

    async def run(self, index: int) -> bool:
        """Try to repair or prune the corrupt entry at ``index``.

        Return True if the log should be opened again as it is, and False if it must be opened without that
        entry. If dropping the entry would need a snapshot that is unusable, raise that snapshot's error.
        """
        if not index:
            return False  # Index 0 is metadata.
        try:
            return await self._prune_or_fetch(index)
        except StorageError:
            return False  # The next attempt to open the log reports the error.
        except _UnreadableSnapshot as unreadable:
            fault = unreadable.fault
        if fault is None:
            return True  # Start over. The fetch has made a pause.
        if isinstance(fault, StorageMismatch):
            raise fault
        raise type(fault)(
            f"entry {index} is corrupt, no other member has supplied it, and the snapshot that includes "
            f"it is unusable: {fault}. Nothing was deleted. Put the snapshot back, start the other "
            "members, or run `mosaik recover repair`, and then start this node again"
        ) from fault

    async def _prune_or_fetch(self, index: int) -> bool:
        covered: LogId | None = None
        try:
            if await self._prune(index, self._applied()):
                return True
        except _UnreadableSnapshot as unreadable:
            message = "%s: the snapshot that includes entry %d is unusable: %s"
            log.warning(message, self._name, index, unreadable)
            covered = unreadable.last
        if index in self._fetched or self._stop.is_set():
            return False
        if await self._fetch(index, covered):
            return True
        if covered is None or self._stop.is_set():
            return False
        # Even if no peer can replace the snapshot, it may have come back meanwhile.
        held = covered.index if self._fetcher.can_replace(covered.index) else 0
        return await self._prune(index, held)

    async def _prune(self, index: int, held: int) -> bool:
        """Prune the log up to its snapshot. Return True if that may have removed the corrupt entry.

        The entries up to the index ``held`` are known to survive outside the snapshot, in the state machine
        or on a peer. If the snapshot cannot be read, and pruning would lose later entries than those, raise
        `_UnreadableSnapshot`.
        """
        with contextlib.suppress(StorageError):  # The next attempt to open the log reports it.
            opened = await self._open_store()
            try:
                return await self._prune_opened(opened, index, held)
            finally:
                await opened.close()
        return False

    async def _prune_opened(self, opened: CorruptLog, index: int, held: int) -> bool:
        first = await opened.first_corrupt(index)
        pruned, snapshot = await opened.compaction()
        covered = snapshot.last_included.index if snapshot is not None else 0
        # The entry that follows the snapshot may be hidden by a corrupt one in its segment.
        if snapshot is None or first > covered + 1 or (index, covered) in self._pruned:
            return False
        if pruned < covered and (unreadable := await self._verify(opened, snapshot)):
            # A replica that is stopping takes no new snapshot, so its state is no other copy.
            if first > covered or self._stop.is_set():
                return False
            if held < covered:
                raise unreadable
        if not await opened.discard_covered():
            return False
        self._pruned.add((index, covered))
        log.warning("%s: entry %d is corrupt; pruned the log up to its snapshot", self._name, index)
        return True

    async def _verify(
        self, opened: CorruptLog, snapshot: SnapshotRef
    ) -> _UnreadableSnapshot | None:
        last = snapshot.last_included
        try:
            archive = self._open_archive(opened)
        except StorageError as error:  # A wrong URL or a missing driver, which no retry cures.
            return _UnreadableSnapshot(last, SnapshotUnavailable(str(error)))
        if archive is None:
            return _UnreadableSnapshot(last, SnapshotUnavailable("this node has no snapshot store"))
        archive.recheck(snapshot)
        reading = asyncio.create_task(archive.find_fault(snapshot))
        try:
            while not (await asyncio.wait([reading], timeout=_POLL_INTERVAL))[0]:
                if self._stop.is_set() or archive.watch.is_stalled:
                    return _UnreadableSnapshot(last, None)
            fault = reading.result()
        except StorageMismatch as error:
            return _UnreadableSnapshot(last, error)
        except Exception as error:  # noqa: BLE001 - a third-party store may raise anything
            log.warning("%s: the snapshot store failed: %s", self._name, error)
            return _UnreadableSnapshot(last, None)
        finally:
            reading.cancel()
            await asyncio.gather(reading, return_exceptions=True)
        return None if fault is None else _UnreadableSnapshot(last, fault)

    async def _fetch(self, index: int, covered: LogId | None) -> bool:
        """Fetch a corrupt entry and its corrupt neighbours, and write them back. Return True on success."""
        message = "%s: entry %d is corrupt; requesting it from the other members for up to %g s"
        log.warning(message, self._name, index, MAX_WAIT)
        opened = await self._open_store()
        fetcher = self._fetcher
        fetcher.reader = opened.read_for_repair
        repairing = asyncio.create_task(_fetch_and_repair(fetcher, opened, index))
        tasks = [
            repairing,
            *map(asyncio.create_task, (self._stop.wait(), fetcher.wait_until_timeout(covered))),
        ]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            if not repairing.done():
                return False
            repairing.result()
            self._fetched.add(index)
            log.warning("%s: entry %d was repaired", self._name, index)
            return True
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            fetcher.reader = None
            await opened.close()


async def _fetch_and_repair(fetcher: RepairFetcher, opened: CorruptLog, index: int) -> None:
    first = await opened.first_corrupt(index)
    async with contextlib.aclosing(fetcher.fetch(first)) as responses:
        async for entries in responses:
            if await opened.repair(entries):
                return
