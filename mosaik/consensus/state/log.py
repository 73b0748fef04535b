"""The in-memory view of the Raft log: its bounds, its terms and a cache of its most recent entries.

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

Only a bounded `Tail` of entries stays in memory; older entries are read from the store. Terms are known for
the whole log, checksums only for the tail. Consecutive entries are handled together, as a `Run`, so nothing
here does work per entry.

The tail stores the cumulative size beside each run, so that a size limit needs a binary search instead of a
scan. Sizes are those of `Run.size`, which do not depend on where runs are split. A run is split only where a
caller's range, or a truncation, begins or ends inside it.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import accumulate
from typing import Any, Final

from mosaik.errors import InternalError
from mosaik.primitives.entry import HEADER_SIZE, Entry
from mosaik.primitives.hard_state import LogId, SnapshotRef, WriteBatch
from mosaik.primitives.position import Cursor
from mosaik.primitives.run import Entries, Run, runs_of

#: About the most entries that are evicted at once. Freeing them takes time too.
_MAX_EVICTED: Final = 4096


class Tail:
    """The cache of the log's most recent entries, as a list of batches (`Run`). Owned by `Log`.

    `evict` removes old entries if there are more than `keep_entries`, or if they exceed `keep_bytes`.
    """

    __slots__ = ("_firsts", "_keep_bytes", "_keep_entries", "_offsets", "runs")

    def __init__(self, keep_entries: int, keep_bytes: int) -> None:
        self._keep_entries = keep_entries
        self._keep_bytes = keep_bytes
        self.runs: list[Run] = []
        #: The first index of each run.
        self._firsts: list[int] = []
        #: The cumulative size before each run, and after the last one.
        self._offsets = [0]

    def find(self, index: int) -> Run | None:
        at = bisect_right(self._firsts, index)
        return self.runs[at - 1] if at and index <= self.runs[at - 1].last else None

    def between(self, first: int, last: int) -> list[Run] | None:
        """Return exactly the entries from ``first`` to ``last``; None unless all of them are here."""
        start = bisect_right(self._firsts, first) - 1
        if start < 0 or last > self.runs[-1].last:
            return None
        runs = self.runs[start : bisect_right(self._firsts, last, start)]
        if runs[0].first < first:
            runs[0] = runs[0].part(first, last)
        if runs[-1].last > last:
            runs[-1] = runs[-1].part(first, last)
        return runs

    def starting_at(self, first: int, limit: int) -> list[Run] | None:
        """Return about ``limit`` bytes of entries from index ``first`` on, or None if that is not cached.

        The result has as many whole batches as fit in ``limit``. If not even the first batch fits, the result
        is the part of that batch that does, but at least one entry.
        """
        start = bisect_right(self._firsts, first) - 1
        if start < 0 or first > self.runs[-1].last:
            return None
        run, offset = self.runs[start], self._offsets[start]
        if run.first < first:
            run = run.part(first, run.last)
            offset = self._offsets[start + 1] - run.size
        stop = bisect_right(self._offsets, offset + limit, start) - 1
        if stop > start:
            return [run, *self.runs[start + 1 : stop]]
        ends = list(accumulate(HEADER_SIZE + len(payload) for payload in run.payloads))
        return [run.part(first, first + max(bisect_right(ends, limit), 1) - 1)]

    def size_after(self, index: int) -> int:
        """Return the size in bytes of the cached batches that have entries after ``index``."""
        if not self.runs or index >= self.runs[-1].last:
            return 0
        start = max(bisect_right(self._firsts, index + 1) - 1, 0)
        return self._offsets[-1] - self._offsets[start]

    def append(self, run: Run) -> None:
        self.runs.append(run)
        self._firsts.append(run.first)
        self._offsets.append(self._offsets[-1] + run.size)

    def truncate(self, at: int) -> None:
        divided = self.find(at)
        keep = bisect_left(self._firsts, at if divided is None else divided.first)
        del self.runs[keep:], self._firsts[keep:], self._offsets[keep + 1 :]
        if divided is not None and divided.first < at:
            self.append(divided.part(divided.first, at - 1))

    def evict(self, stable: int) -> None:
        """If the cache exceeds a limit, drop old entries until it is at three quarters of its limits.

        One call drops only a bounded number of entries, because freeing them takes time. The last batch
        stays, and so do the batches with entries after the index ``stable``, which are not durable yet.
        """
        runs, firsts, offsets = self.runs, self._firsts, self._offsets
        if not runs:
            return
        end = runs[-1].last + 1
        if end - firsts[0] <= self._keep_entries and offsets[-1] - offsets[0] <= self._keep_bytes:
            return
        too_many = bisect_left(firsts, end - self._keep_entries * 3 // 4)
        too_large = bisect_left(offsets, offsets[-1] - self._keep_bytes * 3 // 4)
        durable = bisect_right(firsts, stable + 1) - 1
        drop = min(max(too_many, too_large), durable, bisect_left(firsts, firsts[0] + _MAX_EVICTED))
        if drop > 0:
            del runs[:drop], firsts[:drop], offsets[:drop]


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
        self._start_indices = [index for index, _ in term_starts]
        self._start_terms = [term for _, term in term_starts]
        self._tail = Tail(keep_entries, keep_bytes)
        for run in runs_of(recent_entries):
            self._tail.append(run)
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
        """The size of the entries that are not durable yet, and that must therefore stay in memory."""
        return self._tail.size_after(self.stable)

    def term_at(self, index: int) -> int | None:
        """Return the term at an index; 0 for index 0, and None for an index outside the log.

        The last pruned index counts as inside.
        """
        if index == self.last.index:
            return self.last.term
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
        run = self._tail.find(index)
        return run.checksums[index - run.first] if run is not None else None

    def entry(self, index: int) -> Entry[Any] | None:
        """Return the entry at an index; None if it is not in memory."""
        run = self._tail.find(index)
        return run.entry(index) if run is not None else None

    def entries(self, first: int, last: int) -> Entries[Any] | None:
        """Return the entries from ``first`` to ``last``; None unless all of them are in memory."""
        runs = self._tail.between(first, last) if first <= last else []
        return Entries(runs) if runs is not None else None

    def runs_from(self, first: int, limit: int) -> list[Run] | None:
        """Return at least one entry from ``first`` on, up to ``limit`` bytes; None if it is not in memory."""
        return self._tail.starting_at(first, limit)

    # -- changing -----------------------------------------------------------------------------------

    def append(self, runs: Sequence[Run]) -> None:
        """Append batches of entries that directly follow the log's last entry."""
        if not runs:
            return
        first, end = runs[0], runs[-1]
        if first.first != self.last.index + 1 or first.previous != self.last.checksum:
            raise InternalError(f"{first} does not continue a log that ends at {self.last}")
        for run in runs:
            if not self._start_terms or run.term != self._start_terms[-1]:
                self._start_indices.append(run.first)
                self._start_terms.append(run.term)
            self._tail.append(run)
        self.last = LogId(end.term, end.last, end.checksums[-1])
        self.last_time_ms = max(self.last_time_ms, end.time_ms)
        self._tail.evict(self.stable)

    def truncate(self, at: int, new_last: LogId) -> None:
        """Remove all entries from index ``at`` on. ``new_last`` is the entry that then ends the log."""
        if at > self.last.index:
            return
        if at <= self.last_pruned.index or new_last.index != at - 1:
            raise InternalError(f"cannot truncate at {at} a log that begins at {self.last_pruned}")
        while self._start_indices and self._start_indices[-1] >= at:
            self._start_indices.pop()
            self._start_terms.pop()
        self._tail.truncate(at)
        self.last = new_last
        if self._tail.runs:
            # With an empty tail, the time of the removed entries is kept. It is an upper bound.
            self.last_time_ms = self._tail.runs[-1].time_ms
        if at <= self.submitted:
            self._truncate_from = min(at, self._truncate_from or at)
            self.submitted = at - 1
        if self._in_flight_last is not None:
            self._in_flight_last = min(self._in_flight_last, at - 1)
        self.stable = min(self.stable, at - 1)
        self._first_pending = min(self._first_pending, at)

    def discard_corrupt_tail(self) -> None:
        """Make the next write delete the unreadable entries that the store has after the valid ones."""
        at = self.submitted + 1
        self._truncate_from = min(at, self._truncate_from or at)

    def record_snapshot(self, snapshot: SnapshotRef) -> None:
        if snapshot != self.snapshot:
            self.snapshot = snapshot
            self._is_compaction_pending = True

    def prune(self, index: int, checksum: int) -> None:
        """Remove the entries up to ``index`` from the log.

        Cached entries stay in memory until their eviction.
        """
        term, next_term = self.term_at(index), self.term_at(index + 1)
        if term is None or index > min(self.snapshot_index, self.stable):
            raise InternalError(f"cannot prune up to {index}: no snapshot covers that entry")
        covered = bisect_right(self._start_indices, index + 1)
        self._start_indices[:covered] = [] if next_term is None else [index + 1]
        self._start_terms[:covered] = [] if next_term is None else [next_term]
        self.last_pruned = LogId(term, index, checksum)
        self._is_compaction_pending = True

    def install(self, snapshot: SnapshotRef, agreed: int) -> None:
        """Replace all entries with a snapshot.

        Up to the index ``agreed``, the old entries are known to match the snapshot. So the store still counts
        as durable up to there while the replacement is being written.
        """
        self._remove_all(snapshot.last_included, agreed)
        self.last_time_ms = snapshot.metadata.time_ms
        self.snapshot = snapshot
        self._is_compaction_pending = True

    def reset(self) -> None:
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
        self._tail.truncate(0)
        self._reset_to = last_pruned
        self._truncate_from = None
        self._first_pending = last_pruned.index + 1
        if self._in_flight_last is not None:
            self._in_flight_last = min(self._in_flight_last, agreed)

    # -- writing -----------------------------------------------------------------------------------

    @property
    def has_pending(self) -> bool:
        """Whether the log has changes in memory that have not been passed to the store yet."""
        return (
            self._reset_to is not None
            or self._truncate_from is not None
            or self.last.index >= self._first_pending
            or self._is_compaction_pending
        )

    def take_pending(self, limit: int) -> WriteBatch[Any]:
        """Return the log's unwritten changes as the next write, with up to ``limit`` bytes of entries.

        The caller adds the hard state (term, vote and so on) if that has changed.

        Call `mark_stable` when that write completes, before taking the next one.
        """
        entries: Sequence[Entry[Any]] = ()
        reset_to, truncate_from, first = self._reset_to, self._truncate_from, self._first_pending
        if self.last.index >= first:
            runs = self._tail.starting_at(first, limit)
            if runs is not None and reset_to is not None and self.snapshot_index > runs[-1].last:
                # A reset needs its snapshot in the same write, and a newer one has taken its place.
                runs = self._tail.between(first, self.snapshot_index)
            if runs is None:
                raise InternalError(f"entry {first} was evicted before it was written")
            taken: Entries[Any] = Entries(runs)  # A call of `Entries[Any]` would be much slower.
            entries = taken
            self.submitted = runs[-1].last
            self._first_pending = self.submitted + 1
        self._reset_to = self._truncate_from = None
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
        if self._in_flight_last is not None:
            self.stable = max(self.stable, self._in_flight_last)
            self._in_flight_last = None
        self.stable_snapshot, self.stable_pruned = self._submitted_snapshot, self._submitted_pruned
        self._tail.evict(self.stable)

    @property
    def is_reset_pending(self) -> bool:
        """Whether the next write replaces the whole log."""
        return self._reset_to is not None

    @property
    def is_compacting(self) -> bool:
        """Whether the store has yet to record a new snapshot, or to delete the entries that it replaces."""
        return (
            self.snapshot is not self.stable_snapshot
            or self.last_pruned.index != self.stable_pruned
        )

    def cancel_write(self) -> None:
        """Give up the write in progress, because the next write replaces the whole log anyway."""
        self._in_flight_last = None

    def durable_compaction(self) -> WriteBatch[Any] | None:
        """Return a write that only records the newest snapshot and deletes the entries that were pruned.

        It can make room in a full store. Return None if the store has done that already, or if the snapshot
        includes entries that are not durable yet.
        """
        pruned = self.last_pruned.index
        is_stored = (self.snapshot, pruned) == (self.stable_snapshot, self.stable_pruned)
        if is_stored or self.snapshot is None or self.snapshot_index > self.stable:
            return None
        return WriteBatch(prune_to=pruned, snapshot=self.snapshot)

    def mark_compacted(self, compaction: WriteBatch[Any]) -> None:
        """Record that the write from `durable_compaction` is done, ahead of one that a full store refused."""
        if not self.is_reset_pending:
            self.stable_snapshot = self._submitted_snapshot = compaction.snapshot
            self.stable_pruned = self._submitted_pruned = compaction.prune_to or 0
