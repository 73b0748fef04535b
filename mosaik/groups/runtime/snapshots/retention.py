"""Keep the snapshots and log entries that `SnapshotPolicy.history` needs from being pruned.

The state at a point is rebuilt from an earlier snapshot and the entries after it. So history is retained in
*intervals*, each a snapshot and the entries up to the next. Nothing about them is stored: a snapshot has its
log time and its size, and the entries from before a restart are read once to measure them.
"""

import logging
from collections.abc import Sequence
from functools import partial
from itertools import pairwise

from mosaik.errors import CorruptEntry
from mosaik.groups.runtime.log.open import OpenedLog
from mosaik.groups.runtime.machine.apply import READ_BYTES
from mosaik.groups.runtime.snapshots.inventory import index_of
from mosaik.groups.runtime.snapshots.policy import SnapshotPolicy
from mosaik.primitives.entry import join_sealed
from mosaik.primitives.hard_state import LogId, SnapshotRef

log = logging.getLogger("mosaik.groups")


class Retention:
    """Limits how far one open log is pruned, so that the configured history remains."""

    def __init__(self, name: object, policy: SnapshotPolicy, opened: OpenedLog) -> None:
        self._name = name
        self._policy = policy
        self._opened = opened
        #: The bytes of the entries after an index, up to and including an entry.
        self._sizes: dict[tuple[int, LogId], int] = {}
        self._is_limited = False

    def add_interval(self, after: int, last: LogId, size: int) -> None:
        """Note the bytes that were applied between two snapshots, so that they need not be read."""
        self._sizes[after, last] = size

    async def lower(self, target: int, starts: Sequence[SnapshotRef], now_ms: int) -> int:
        """Return the index up to which to prune instead of ``target``.

        ``starts`` are the states from which the log continues, oldest first.
        """
        room = self._policy.history_size
        for start, end in reversed([*pairwise(starts)]):
            if index_of(end) > target:
                continue
            seconds = (now_ms - end.metadata.time_ms) / 1000
            if seconds >= self._policy.history:
                self._is_limited = False
                break
            try:
                room -= start.size + await self._size(index_of(start), end.last_included)
            except CorruptEntry as error:
                self._warn(seconds, str(error))
                break
            if room < 0:
                self._warn(seconds, "more would exceed [snapshots] history_size")
                break
            target = index_of(start)
        self._sizes = {key: size for key, size in self._sizes.items() if key[0] >= target}
        return target

    def _warn(self, seconds: float, reason: str) -> None:
        if not self._is_limited:
            self._is_limited = True
            log.warning("%s: retaining only %.0f s of history: %s", self._name, seconds, reason)

    async def _size(self, after: int, last: LogId) -> int:
        if (after, last) not in self._sizes:
            index, size = after, 0
            while index < last.index and size <= self._policy.history_size:
                index, more = await self._opened.call_in_turn(partial(self._read, index, last))
                size += more
            self._sizes[after, last] = size
        return self._sizes[after, last]

    def _read(self, after: int, last: LogId) -> tuple[int, int]:
        """Read one slice, and return its last index and its bytes. A full disk may have had it pruned."""
        entries = self._opened.storage.get_range(after + 1, last.index, limit=READ_BYTES)
        return (entries[-1].index, len(join_sealed(entries))) if entries else (last.index, 0)
