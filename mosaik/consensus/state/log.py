"""The in-memory view of the log: its bounds, its terms and its most recent entries.

Theory of operation
-------------------
Appends and truncations take effect here at once, and the store follows. Three positions track the
lag:

* ``last``: the last entry in memory.
* ``submitted``: the last index that was passed to a write, in flight or complete, and not truncated
  since.
* ``stable``: the last index that is durable.

Changes that no write has taken yet are merged into one pending batch. An entry that is appended and
truncated before a write takes it never reaches the store, and several truncations merge into the
lowest. `Log.take_pending` returns the batch, and `Log.mark_stable` records that it is durable. A
truncation also lowers the last index of the write in flight, so its completion never marks a
truncated index as stable.

Pruning and installing a snapshot also take effect here at once. ``stable_snapshot`` and
``stable_pruned`` follow when the write is durable. Until an installed snapshot is durable,
``stable`` stays below ``last_pruned``.

Only a bounded tail of entries stays in memory; older entries are read from the store. Terms are
known for the whole log, checksums only for the tail. The cumulative size up to each entry is stored
with the tail, so that size limits need a binary search instead of a scan. Scanning many small
entries would stall the event loop.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import accumulate
from typing import Any, Final

from mosaik.errors import InternalError
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import LogId, SnapshotRef, WriteBatch
from mosaik.primitives.position import Cursor

__all__ = ["Log"]

#: The maximum number of entries evicted at once. Freeing them takes time too.
_MAX_EVICTED: Final = 4096


class Log:
    """The in-memory view of a durable log. Owned by `Core`."""

    def __init__(
        self,
        last_pruned: LogId,
        last: LogId,
        term_starts: Sequence[tuple[int, int]],
        recent_entries: Sequence[Entry[Any]],
        *,
        keep_entries: int,
        keep_bytes: int,
        snapshot: SnapshotRef | None = None,
    ) -> None:
        self.last_pruned = last_pruned
        self.snapshot = self.stable_snapshot = self._submitted_snapshot = snapshot
        self.stable_pruned = self._submitted_pruned = last_pruned.index
        self.last = last
        self.stable = last.index
        self.submitted = last.index
        snapshot_ms = snapshot.metadata.time_ms if snapshot is not None else 0
        self.last_time_ms = recent_entries[-1].time_ms if recent_entries else snapshot_ms
        self._keep_entries = keep_entries
        self._keep_bytes = keep_bytes
        self._start_indices = [index for index, _ in term_starts]
        self._start_terms = [term for _, term in term_starts]
        self._tail: list[Entry[Any]] = list(recent_entries)
        #: The cumulative encoded size up to each entry of the tail. ``_dropped`` is the size before
        #: the first.
        self._ends = list(accumulate(len(entry.sealed) for entry in recent_entries))
        self._dropped = 0
        # The pending batch, which the next write takes.
        self._reset_to: LogId | None = None
        self._truncate_from: int | None = None
        self._is_compaction_pending = False
        self._first_pending: int = last.index + 1
        self._in_flight_last: int | None = None

    # -- reading ------------------------------------------------------------------------------------

    @property
    def last_index(self) -> int:
        return self.last.index

    @property
    def last_cursor(self) -> Cursor:
        return Cursor(self.last.term, self.last.index)

    @property
    def snapshot_index(self) -> int:
        """The last index that the recorded snapshot covers; 0 if there is none."""
        return self.snapshot.last_included.index if self.snapshot is not None else 0

    @property
    def unstable_bytes(self) -> int:
        """The size of the entries that are not durable yet. They cannot be evicted."""
        if not self._tail:
            return 0
        durable = self.stable - self._tail[0].index + 1
        return self._ends[-1] - (self._ends[durable - 1] if durable > 0 else self._dropped)

    def term_at(self, index: int) -> int | None:
        """Return the term at an index; 0 for index 0, and None for an index outside the log.

        The last pruned index counts as inside.
        """
        if index == self.last_pruned.index:
            return self.last_pruned.term
        if index == 0:
            return 0
        if not self.last_pruned.index < index <= self.last.index:
            return None
        at = bisect_right(self._start_indices, index) - 1
        return self._start_terms[at] if at >= 0 else None

    def term_start(self, index: int) -> int:
        """Return the first index of the term that ``index`` belongs to."""
        at = bisect_right(self._start_indices, index) - 1
        return self._start_indices[at] if at >= 0 else self.last_pruned.index + 1

    def last_index_up_to_term(self, term: int) -> int:
        """Return the last index whose term is at most ``term``."""
        at = bisect_right(self._start_terms, term)
        if at < len(self._start_indices):
            return self._start_indices[at] - 1
        return self.last.index

    def checksum_at(self, index: int) -> int | None:
        """Return the checksum of the entry at an index; None if it is not in memory."""
        if index == self.last.index:
            return self.last.checksum
        if index == self.last_pruned.index:
            return self.last_pruned.checksum
        entry = self.entry(index)
        return entry.checksum if entry is not None else None

    def entry(self, index: int) -> Entry[Any] | None:
        """Return the entry at an index; None if it is not in memory."""
        if not self._tail:
            return None
        at = index - self._tail[0].index
        return self._tail[at] if 0 <= at < len(self._tail) else None

    def entries(self, first: int, last: int) -> list[Entry[Any]] | None:
        """Return the entries from ``first`` to ``last``; None unless all of them are in memory."""
        if last < first:
            return []
        if not self._tail or first < self._tail[0].index or last > self.last.index:
            return None
        start = first - self._tail[0].index
        return self._tail[start : start + last - first + 1]

    def entries_from(self, first: int, limit: int) -> list[Entry[Any]] | None:
        """Return at least one entry from ``first`` on, up to ``limit`` bytes; None if it is not in memory."""
        if not self._tail or first < self._tail[0].index:
            return None
        start = first - self._tail[0].index
        before = self._ends[start - 1] if start else self._dropped
        end = bisect_right(self._ends, before + limit, lo=min(start, len(self._ends)))
        return self._tail[start : max(end, start + 1)]

    # -- changing -----------------------------------------------------------------------------------

    def append(self, entries: Sequence[Entry[Any]]) -> None:
        """Append entries that directly follow the last one."""
        if not entries:
            return
        first = entries[0]
        if first.index != self.last.index + 1 or first.previous != self.last.checksum:
            raise InternalError(f"{first} does not continue a log that ends at {self.last}")
        size = self._ends[-1] if self._ends else self._dropped
        for entry in entries:
            if not self._start_terms or entry.term != self._start_terms[-1]:
                self._start_indices.append(entry.index)
                self._start_terms.append(entry.term)
            size += len(entry.sealed)
            self._ends.append(size)
        self._tail.extend(entries)
        end = entries[-1]
        self.last = LogId(end.term, end.index, end.checksum)
        self.last_time_ms = max(self.last_time_ms, end.time_ms)
        self._evict()

    def truncate(self, at: int, new_last: LogId) -> None:
        """Remove all entries from index ``at`` on. ``new_last`` is the entry that then ends the log."""
        if at > self.last.index:
            return
        if at <= self.last_pruned.index or new_last.index != at - 1:
            raise InternalError(f"cannot truncate at {at} a log that begins at {self.last_pruned}")
        while self._start_indices and self._start_indices[-1] >= at:
            self._start_indices.pop()
            self._start_terms.pop()
        if self._tail:
            keep = max(0, at - self._tail[0].index)
            del self._tail[keep:], self._ends[keep:]
            if not keep:
                self._dropped = 0
        self.last = new_last
        if self._tail:
            # With an empty tail, the time of the removed entries is kept. It is an upper bound.
            self.last_time_ms = self._tail[-1].time_ms
        if at <= self.submitted:
            self._truncate_from = min(at, self._truncate_from or at)
            self.submitted = at - 1
        if self._in_flight_last is not None:
            self._in_flight_last = min(self._in_flight_last, at - 1)
        self.stable = min(self.stable, at - 1)
        self._first_pending = min(self._first_pending, at)

    def discard_corrupt_tail(self) -> None:
        """Make the next write remove everything that the store has after the submitted entries."""
        at = self.submitted + 1
        self._truncate_from = min(at, self._truncate_from or at)

    def record_snapshot(self, snapshot: SnapshotRef) -> None:
        """Record a snapshot that ends at an entry of this log."""
        if snapshot != self.snapshot:
            self.snapshot = snapshot
            self._is_compaction_pending = True

    def prune(self, index: int, checksum: int) -> None:
        """Remove the entries up to ``index``. Those in memory are left to be evicted as usual."""
        term, next_term = self.term_at(index), self.term_at(index + 1)
        if term is None or index > min(self.snapshot_index, self.stable):
            raise InternalError(f"cannot prune up to {index}: no snapshot covers that entry")
        covered = bisect_right(self._start_indices, index + 1)
        self._start_indices[:covered] = [] if next_term is None else [index + 1]
        self._start_terms[:covered] = [] if next_term is None else [next_term]
        self.last_pruned = LogId(term, index, checksum)
        self._is_compaction_pending = True

    def install(self, snapshot: SnapshotRef, agreed: int) -> None:
        """Replace all entries with a snapshot. The old entries are known to match it up to ``agreed``."""
        self._remove_all(snapshot.last_included, agreed)
        self.last_time_ms = snapshot.metadata.time_ms
        self.snapshot = snapshot
        self._is_compaction_pending = True

    def reset(self) -> None:
        """Remove all entries and the snapshot."""
        self._remove_all(LogId(), 0)
        self.last_time_ms = 0
        self.snapshot = None
        self._is_compaction_pending = False
        self.stable_pruned = self._submitted_pruned = 0

    def _remove_all(self, last_pruned: LogId, agreed: int) -> None:
        self.last_pruned = self.last = last_pruned
        self.submitted = last_pruned.index
        self.stable = min(self.stable, agreed)
        self._start_indices.clear()
        self._start_terms.clear()
        self._tail.clear()
        self._ends.clear()
        self._dropped = 0
        self._reset_to = last_pruned
        self._truncate_from = None
        self._first_pending = last_pruned.index + 1
        if self._in_flight_last is not None:
            self._in_flight_last = min(self._in_flight_last, agreed)

    # -- writing -----------------------------------------------------------------------------------

    @property
    def has_pending(self) -> bool:
        """Whether there are changes that no write has taken yet."""
        return (
            self._reset_to is not None
            or self._truncate_from is not None
            or self.last.index >= self._first_pending
            or self._is_compaction_pending
        )

    def take_pending(self, limit: int) -> WriteBatch[Any]:
        """Return the next write, with up to ``limit`` bytes of entries and without a hard state.

        Call `mark_stable` when that write completes, before taking the next one.
        """
        entries: list[Entry[Any]] = []
        if self.last.index >= self._first_pending:
            batch = self.entries_from(self._first_pending, limit)
            if self._reset_to is not None and self.snapshot_index >= self._first_pending:
                # A reset needs its snapshot in the same write, and a newer one has taken its place.
                needed = self.entries(self._first_pending, self.snapshot_index)
                batch = max(batch or [], needed or [], key=len)
            if batch is None:
                raise InternalError(
                    f"entry {self._first_pending} was evicted before it was written"
                )
            entries = batch
        reset_to, truncate_from = self._reset_to, self._truncate_from
        self._reset_to = self._truncate_from = None
        if entries:
            self.submitted = entries[-1].index
            self._first_pending = self.submitted + 1
        self._in_flight_last = self.submitted
        if reset_to is not None:
            self._submitted_snapshot, self._submitted_pruned = None, reset_to.index
        # A snapshot is recorded no earlier than its last entry, and a prune no earlier than its snapshot.
        if not self._is_compaction_pending or self.snapshot_index > self.submitted:
            return WriteBatch(None, reset_to, truncate_from, entries)
        pruned = self.last_pruned.index
        prune_to = pruned if pruned > self._submitted_pruned else None
        self._is_compaction_pending = False
        self._submitted_snapshot, self._submitted_pruned = self.snapshot, pruned
        return WriteBatch(None, reset_to, truncate_from, entries, prune_to, self.snapshot)

    def mark_stable(self) -> None:
        """Record that the write in flight is durable."""
        if self._in_flight_last is not None:
            self.stable = max(self.stable, self._in_flight_last)
            self._in_flight_last = None
        self.stable_snapshot, self.stable_pruned = self._submitted_snapshot, self._submitted_pruned
        self._evict()

    @property
    def is_reset_pending(self) -> bool:
        """Whether the next write replaces the whole log."""
        return self._reset_to is not None

    def cancel_write(self) -> None:
        """Give up the write in flight. The pending reset makes it unnecessary."""
        self._in_flight_last = None

    def durable_compaction(self) -> WriteBatch[Any] | None:
        """Return the compaction that the store lacks, if it concerns only durable entries."""
        pruned = self.last_pruned.index
        is_stored = (self.snapshot, pruned) == (self.stable_snapshot, self.stable_pruned)
        if is_stored or self.snapshot is None or self.snapshot_index > self.stable:
            return None
        return WriteBatch(prune_to=pruned, snapshot=self.snapshot)

    def mark_compacted(self, compaction: WriteBatch[Any]) -> None:
        """Record that a `durable_compaction` was written ahead of the write in flight."""
        if not self.is_reset_pending:
            self.stable_snapshot = self._submitted_snapshot = compaction.snapshot
            self.stable_pruned = self._submitted_pruned = compaction.prune_to or 0

    def _evict(self) -> None:
        """Evict old durable entries, down to three quarters of the limits, in bounded steps."""
        if not self._tail:
            return
        count, size = len(self._tail), self._ends[-1] - self._dropped
        if count <= self._keep_entries and size <= self._keep_bytes:
            return
        too_many = count - self._keep_entries * 3 // 4
        too_large = bisect_left(self._ends, self._ends[-1] - self._keep_bytes * 3 // 4) + 1
        durable = self.stable - self._tail[0].index + 1
        drop = min(max(too_many, too_large), durable, count - 1, _MAX_EVICTED)
        if drop > 0:
            self._dropped = self._ends[drop - 1]
            del self._tail[:drop], self._ends[:drop]
