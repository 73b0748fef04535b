"""`DiskRoom`: keeps a log from taking the space that the next snapshots need.

Theory of operation
-------------------
Only a snapshot lets a log be pruned. So a volume on which no snapshot fits stays full. The service acts
at each snapshot, on a new measurement, because a busy log outruns the periodic one of the status.
A *hold* keeps entries from being pruned, for the continuous backup or for a member that is catching up.

**All holds together get no more than is spare.** The spare bytes are what would still be free once every
group of the node has written its next snapshot, and the log up to it. Growing holds thus lower their own
limit, and end at half of what was spare without them. That needs no knowledge of a backend's overhead or free
pages. The other half is for a growing state, and for RocksDB, whose compactions may copy all that is held.

**Free pages are given back when nothing is spare.** SQLite and LMDB keep the space of pruned entries, which a
snapshot cannot use. If the store's files are much larger than its logs should be, the logs are pruned, and
the store is rewritten. That blocks the store, and needs room for a copy of the remaining entries. So it
happens right after a snapshot, when they are fewest. Until a snapshot has failed for lack of space, this
prune respects the holds and the members that are catching up.
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final
from weakref import WeakKeyDictionary

from mosaik._system.disk_space import measure_volume
from mosaik._util.logging import get_logger
from mosaik._util.loops import run_io
from mosaik.errors import StorageError
from mosaik.replica.lifecycle import RunningGroup
from mosaik.replica.log.open import OpenedLog
from mosaik.replica.service import Service
from mosaik.storage.framework.erase import erase_free_space
from mosaik.storage.framework.store import EngineStore

log = get_logger("mosaik.groups")

#: The name of the `DiskRoom` service in `RunningGroup.services`.
DISK_ROOM: Final = "disk_room"
#: The bytes that a store needs besides its entries, for its write-ahead log and its reserve.
_OVERHEAD: Final = 32 << 20
#: A hold always gets this share of the log between two snapshots. Otherwise each snapshot could prune what a
#: working backup is about to ship.
_MIN_HOLD_SHARE: Final = 0.25
#: The bytes that the last rewrite left of each open store. They were in use, however large they are.
_rewritten: Final = WeakKeyDictionary[EngineStore, int]()


class DiskRoom(Service):
    """A service that keeps the entries retained for a backup or a slow member from filling the disk.

    ``groups`` are all groups of the node, which are assumed to share one volume.
    """

    def __init__(self, group: RunningGroup, groups: Collection[RunningGroup]) -> None:
        self._group: Final = group
        self._groups: Final = groups
        self._was_full = False

    async def before_prune(self) -> None:
        opened = self._group.opened
        if opened is not None:
            self._limit_holds([self._group], await self._spare(opened))

    async def after_snapshot(self, *, is_full: bool) -> None:
        is_urgent = is_full or self._was_full
        self._was_full = is_full
        opened = self._group.opened
        if opened is None or (spare := await self._spare(opened)) >= 0:
            return
        sharing = [it for it in self._groups if it.opened and it.opened.store is opened.store]
        self._limit_holds(sharing, spare)  # An idle group takes no snapshot of its own.
        usual = sum((each.snapshots.policy.keep + 1) * _log_growth(each) for each in sharing)
        if not is_urgent:
            usual = max(usual, _rewritten.get(opened.store, 0))
        is_oversized = opened.store.file_bytes > usual + _OVERHEAD
        if not (is_full or is_oversized):
            return
        prunes = [each.snapshots.prune_to_recorded(force=is_urgent) for each in sharing]
        has_freed = any(await asyncio.gather(*prunes))
        await self._group.snapshots.delete_unused()
        if is_oversized and not any(each.view and each.view.suspect_index for each in sharing):
            has_freed |= await self._shrink(opened)
        if is_full and has_freed:
            self._group.snapshots.retry_now()

    def _limit_holds(self, groups: list[RunningGroup], spare: float) -> None:
        """Limit the bytes of old entries that each of these groups may keep for a backup or a slow member.

        Each group gets a part of the ``spare`` disk space in proportion to the growth of its log.
        """
        total = sum(_log_growth(each) for each in self._groups if _may_hold(each))
        share = max(spare / max(total, 1), _MIN_HOLD_SHARE)
        for each in groups:
            if (inventory := each.snapshots.inventory) is not None:
                inventory.room = share * max(_log_growth(each), 1)
                each.port.wake()

    async def _spare(self, opened: OpenedLog) -> float:
        """Return the bytes that would be free on the log's volume after every group's next snapshot.

        The result may be negative, and is infinite if it is unknown.
        """
        directory = opened.store.directory
        if directory is not None and not opened.store.is_remote:
            # RuntimeError: no thread can be started just now.
            with suppress(OSError, RuntimeError):
                volume = await run_io(directory, partial(measure_volume, directory))
                if volume.size:
                    return volume.available - _OVERHEAD - sum(map(_needed, self._groups))
        return inf

    async def _shrink(self, opened: OpenedLog) -> bool:
        """Rewrite the store's files to release unused space. Return True if at least 1 MiB was freed."""
        name, store = self._group.port.name, opened.store
        try:
            freed = await opened.call(partial(_rewrite, store))
        except StorageError as error:  # The group notices a failed store by itself.
            log.info("%s: the store cannot be shrunk now: %s", name, error)
            return False
        _rewritten[store] = store.file_bytes
        if freed < 1 << 20:
            return False
        log.warning("%s: space is short, so the store has given back %d MiB", name, freed >> 20)
        return True


def _log_growth(group: RunningGroup) -> float:
    """Estimate the bytes of log between two snapshots. A group that has written little counts little."""
    policy = group.snapshots.policy
    interval = max(policy.size, policy.log_ratio * group.snapshots.last_size)
    return min(interval, group.host.applier.applied_bytes)


def _needed(group: RunningGroup) -> float:
    """Estimate the bytes of a group's next snapshot, and of the log up to it."""
    if group.opened is None or group.opened.volatile:
        return 0
    last = group.view.snapshot if group.view is not None else None
    # The state may grow by as much as the log.
    return (last.size if last is not None else 0) + 2 * _log_growth(group)


def _may_hold(group: RunningGroup) -> bool:
    """Return True if a group's log is open and durable, so that entries that it keeps take disk space."""
    return group.opened is not None and not group.opened.volatile


def _rewrite(store: EngineStore) -> int:
    """Rewrite a store whose files are intact, and return the bytes by which they have shrunk."""
    store.check()
    before = store.file_bytes
    if not store.lost_files:
        erase_free_space(store)
    return before - store.file_bytes
