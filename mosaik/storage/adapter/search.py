"""Finding a log's segments (see `mosaik.storage.engine`) with nothing but `Storage.read`.

Theory of operation
-------------------
A segment is stored at the index of its first entry, and nothing records those indexes. So the segment
that holds an index is found by reading backwards from it, and the end of a log by bisection. Both rely
on the fact that no segment has more than `_SPAN` entries.

A read returns every value in its range, however large. So a range has only as many indexes as fit into
`_READ_BYTES`, even if each has the largest value that the log's record allows for there. Ranges grow
beyond that only while they are empty: after the end of the log, or where a store has lost values.

The results never depend on these estimates. Every index that matters is read, whatever a corrupt segment
says about its length.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from mosaik.primitives.entry import HEADER_SIZE
from mosaik.storage.engine import SEGMENT_SIZE

#: `Storage.read`, with the values by their store index.
type Read = Callable[[int, int], dict[int, bytes]]
#: The log index of a segment's first entry, and the segment.
type _Pair = tuple[int, bytes]

#: No segment has more entries.
_SPAN: Final = SEGMENT_SIZE // HEADER_SIZE
#: About the most bytes that one read returns, unless a single entry is larger.
_READ_BYTES: Final = 8 << 20
#: The number of indexes in a read, where no value is larger than a segment.
_STEP: Final = _READ_BYTES // SEGMENT_SIZE
#: The factor by which a range grows after an empty one.
_GROWTH: Final = 8


class Window(NamedTuple):
    """Searches the range of a store's indexes that belongs to one log. It uses the log's own indexes.

    Attributes:
        offset: The store index minus the log index.
        first, end: No segment begins before or after these.
        last: A hint: where the last segment began when the log's description was last written.
        large_size, large_end: A value that is larger than a normal segment has at most this many bytes, and
            lies at or before this index.
    """

    read: Read
    offset: int
    first: int
    last: int
    end: int
    large_size: int
    large_end: int

    def segments(self, first: int, last: int, limit: int) -> list[_Pair]:
        """Return the segments that may hold ``first`` to ``last``; see `Engine.segments`."""
        start = max(first + 1, self.first)
        if (pair := self.floor(first) or self._next(start, self.end)) is None:
            return []
        found, size = [pair], len(pair[1])
        start, last, step = max(start, pair[0] + 1), min(last, self.end), 0
        while start <= last and size < limit:
            at, data = found[-1]
            count = _count(at, data)
            wanted = (limit - size) * count // max(1, len(data)) + 1
            step = step or min(wanted, self._step(start))
            stop = min(last, max(start, at + count) + step - 1)
            pairs = self._between(start, stop)
            for pair in pairs:
                found.append(pair)
                if (size := size + len(pair[1])) >= limit:
                    break
            start, step = stop + 1, 0 if pairs else _GROWTH * step
        return found

    def floor(self, index: int) -> _Pair | None:
        """Return the last segment that begins at or before an index."""
        index, start = min(index, self.end), self.first
        if index == self.end and start <= self.last:
            for at, data in self._between(self.last, self.last):
                if self._next(at + 1, index, _count(at, data)) is None:
                    return at, data
                start = at
        if (found := self._near(index)) is None:  # It lies beyond the end of the log, or in a gap.
            while pair := self._next(start, index):
                found, start = self._last_before_gap(pair, index)
        return found

    def _last_before_gap(self, pair: _Pair, high: int) -> tuple[_Pair, int]:
        """Search from the segment ``pair`` towards ``high`` for a segment that is followed by a gap.

        Return that segment, and the index from which a search for later segments should continue. No segment
        may begin within `_SPAN` indexes before ``high``.
        """
        low, step = pair[0], 2 * _SPAN
        while high - low > _SPAN:
            middle = min(low + step, (low + high) // 2)
            if found := self._near(middle):
                pair, low, step = found, middle, 2 * step
            else:
                high = middle
        return pair, high + 1

    def _near(self, index: int) -> _Pair | None:
        """Return the last segment that begins at an index, or at most `_SPAN` before it."""
        top, bottom, step = index, max(self.first, index - _SPAN), 1
        while top >= bottom:
            if found := self._between(max(bottom, top - step + 1), top):
                return found[-1]
            top -= step
            step = min(_GROWTH * step, self._step(top - _STEP))
        return None

    def _next(self, start: int, stop: int, step: int = 1) -> _Pair | None:
        """Return the first segment that begins in a range. The first read has ``step`` indexes."""
        while start <= stop:
            if found := self._between(start, min(stop, start + step - 1)):
                return found[0]
            start, step = start + step, _GROWTH * step
        return None

    def _step(self, start: int) -> int:
        if self.large_size and start <= self.large_end:
            return max(1, _READ_BYTES // self.large_size)
        return _STEP

    def _between(self, first: int, last: int) -> list[_Pair]:
        offset = self.offset
        found = self.read(first + offset, last + offset)
        return [(index - offset, found[index]) for index in sorted(found)]


def _count(first: int, segment: bytes) -> int:
    """Return how many entries a segment claims to have.

    A segment begins with the index of its last entry, which is never encrypted.
    """
    return max(1, min(int.from_bytes(segment[:8]) - first + 1, _SPAN))
