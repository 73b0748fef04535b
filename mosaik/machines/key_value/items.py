"""`SortedItems`, an ordered map of which a snapshot takes about a millisecond per million keys.

The items are kept in short tuples, and a write replaces one tuple. So a copy of the list of tuples is
a snapshot. The garbage collector does not track these tuples either. With a million keys, a dict or a
`sortedcontainers` list stalls the event loop for over 50 ms, in a copy and in each full collection.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import chain
from operator import attrgetter
from typing import Final

from mosaik.machines.key_value.results import Item
from mosaik.primitives.encoding.chunks import drain

__all__ = ["SortedItems"]

#: A longer segment is split in half. Each write copies one segment.
_MAX_SEGMENT: Final = 64
_key_of: Final = attrgetter("key")


class SortedItems:
    """Items in the order of their keys."""

    def __init__(self) -> None:
        self._segments: Final[list[tuple[Item, ...]]] = [()]
        #: The lowest key that belongs in each segment. Only the first segment may be empty.
        self._bounds: Final = [""]
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def _find(self, key: str) -> tuple[int, int, Item | None]:
        """Return a key's segment, its position in there, and its item if it exists."""
        number = bisect_right(self._bounds, key) - 1
        segment = self._segments[number]
        position = bisect_left(segment, key, key=_key_of)
        exists = position < len(segment) and segment[position].key == key
        return number, position, segment[position] if exists else None

    def get(self, key: str) -> Item | None:
        """Return a key's item, or None."""
        return self._find(key)[2]

    def put(self, item: Item) -> Item | None:
        """Store an item, and return the one that it replaces."""
        number, position, old = self._find(item.key)
        segment = self._segments[number]
        segment = segment[:position] + (item,) + segment[position + (old is not None) :]  # noqa: RUF005 - faster
        if len(segment) > _MAX_SEGMENT:
            segment, upper = segment[: _MAX_SEGMENT // 2], segment[_MAX_SEGMENT // 2 :]
            self._segments.insert(number + 1, upper)
            self._bounds.insert(number + 1, upper[0].key)
        self._segments[number] = segment
        self._count += old is None
        return old

    def pop(self, key: str) -> Item | None:
        """Remove a key, and return its item if it existed."""
        number, position, old = self._find(key)
        if old is not None:
            segment = self._segments[number]
            self._segments[number] = segment[:position] + segment[position + 1 :]
            self._count -= 1
            if number and len(segment) == 1:
                del self._segments[number], self._bounds[number]
        return old

    def starting_at(self, key: str) -> Iterator[Item]:
        """Yield the items whose keys are not lower than ``key``. Do not write meanwhile."""
        first, position, _ = self._find(key)
        yield from self._segments[first][position:]
        for number in range(first + 1, len(self._segments)):
            yield from self._segments[number]

    def snapshot(self) -> Iterator[Item]:
        """Return an iterator over the current items, which later writes do not affect."""
        segments = drain(self._segments.copy())
        return chain.from_iterable(segments)

    def clear(self) -> None:
        """Remove all items, in small steps so that other threads can run meanwhile."""
        while len(self._segments) > 1:
            del self._segments[-1], self._bounds[-1]
        self._segments[0], self._count = (), 0
