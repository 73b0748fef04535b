"""The most recent entries of the log, which stay in memory as runs.

The cumulative size up to each run is stored beside it, so that a size limit needs a binary search
instead of a scan. Sizes are those of `Run.size`, which do not depend on where runs are split. A run
is split only where a caller's range, or a truncation, begins or ends inside it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from itertools import accumulate
from typing import Final

from mosaik.primitives.entry import HEADER_SIZE
from mosaik.primitives.run import Run

#: About the most entries that are evicted at once. Freeing them takes time too.
_MAX_EVICTED: Final = 4096


class Tail:
    """Consecutive runs that end with the last entry of the log. Owned by `Log`.

    `evict` removes entries above a count of `keep_entries` or a total size of `keep_bytes`.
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
        """Return the entries from ``first`` on; None if that entry is not here.

        The result ends with the last run that fits in ``limit`` bytes. If not even the first one
        fits, it is the part of that run that does, but at least one entry.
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
        """Return the size in bytes of the runs that have entries after ``index``."""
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
        """Above a limit, remove old runs down to three quarters of the limits, in bounded steps.

        The last run stays, and so do those with entries after ``stable``, which are not durable.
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
