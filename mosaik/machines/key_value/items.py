"""`SortedItems`, an ordered map of which a snapshot takes under a millisecond per million keys.

The key space is divided into ranges, each with a small dict that is sorted only for a scan. A snapshot
shares these dicts, and a later write copies the one that it changes. With a million keys, a single
dict or a `sortedcontainers` list stalls the event loop for over 50 ms when it is copied.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from typing import Final

from mosaik.machines.key_value.results import Item
from mosaik.primitives.encoding.chunks import drain

#: A larger segment is split in half.
_MAX_SEGMENT: Final = 256


class SortedItems:
    """Items in the order of their keys."""

    def __init__(self) -> None:
        self._segments: Final[list[dict[str, Item]]] = [{}]
        #: The lowest key that belongs in each segment. Only the first segment may be empty.
        self._bounds: Final = [""]
        #: The bounds of the segments that no snapshot shares.
        self._private: Final[set[str]] = set()
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def _writable(self, number: int) -> dict[str, Item]:
        if self._bounds[number] not in self._private:
            self._private.add(self._bounds[number])
            self._segments[number] = self._segments[number].copy()
        return self._segments[number]

    def get(self, key: str) -> Item | None:
        return self._segments[bisect_right(self._bounds, key) - 1].get(key)

    def put(self, item: Item) -> Item | None:
        """Store an item, and return the one that it replaces."""
        key = item.key
        number = bisect_right(self._bounds, key) - 1
        is_private = self._bounds[number] in self._private
        segment = self._segments[number] if is_private else self._writable(number)
        old = segment.get(key)
        segment[key] = item
        if old is not None:
            return old
        self._count += 1
        if len(segment) > _MAX_SEGMENT:
            upper = sorted(segment)[_MAX_SEGMENT // 2 :]
            self._segments.insert(
                number + 1, dict(zip(upper, map(segment.pop, upper), strict=True))
            )
            self._bounds.insert(number + 1, upper[0])
        return None

    def pop(self, key: str) -> Item | None:
        """Remove a key, and return its item if it existed."""
        number = bisect_right(self._bounds, key) - 1
        segment = self._writable(number)
        old = segment.pop(key, None)
        self._count -= old is not None
        if number and not segment:
            del self._segments[number]
            self._private.remove(self._bounds.pop(number))
        return old

    def starting_at(self, lowest: str) -> Iterator[Item]:
        """Yield the items whose keys are not lower than ``lowest``. Do not write meanwhile."""
        for number in range(bisect_right(self._bounds, lowest) - 1, len(self._segments)):
            segment = self._segments[number]
            yield from (segment[key] for key in sorted(segment) if key >= lowest)

    def snapshot(self) -> Iterator[Item]:
        """Return an iterator over the current items, which later writes do not affect."""
        self._private.clear()
        return (segment[key] for segment in drain(self._segments.copy()) for key in sorted(segment))

    def clear(self) -> None:
        """Remove all items, in small steps so that other threads can run meanwhile."""
        while len(self._segments) > 1:
            del self._segments[-1], self._bounds[-1]
        self._segments[0], self._count = {}, 0
        self._private.clear()
