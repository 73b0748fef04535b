"""A dict for large state, whose growth and snapshots do not stall the event loop.

Theory of operation
-------------------
Python resizes or copies a dict in one step that holds the interpreter lock. With a million keys that
takes 30 to 200 ms. This dict is a list of *segments*, plain dicts of a bounded size, so each such step
is bounded too. A new key goes to the last segment, which preserves the insertion order. The price is
one lookup per segment for a key that is absent, and four segments hold a million keys.

A snapshot copies nothing. It takes the segments as they are, and the first write to each of them
afterwards replaces that segment with a copy.
"""

from __future__ import annotations

from collections.abc import Iterator, MutableMapping
from itertools import chain, islice
from typing import Any, Final, TypeVar

__all__ = ["SegmentedDict"]

K = TypeVar("K")
V = TypeVar("V")

#: The most keys in a segment. Resizing or copying it takes about 10 ms, and longer after many removals.
_SEGMENT_KEYS: Final = 1 << 18


class SegmentedDict(MutableMapping[K, V]):
    """A mapping in insertion order that takes a point-in-time view of itself without copying."""

    __slots__ = ("_segments", "_shared")

    def __init__(self) -> None:
        #: Oldest first. The list is never empty.
        self._segments: list[dict[K, V]] = [{}]
        #: The ids of the segments that a view may still read, which must not be modified.
        self._shared: set[int] = set()

    def __len__(self) -> int:
        return sum(map(len, self._segments))

    def __iter__(self) -> Iterator[K]:
        return chain.from_iterable(self._segments)

    def __getitem__(self, key: K) -> V:
        for segment in self._segments:
            if key in segment:
                return segment[key]
        raise KeyError(key)

    def __setitem__(self, key: K, value: V) -> None:
        self.put(key, value)

    def __delitem__(self, key: K) -> None:
        for segment in self._segments:
            if key in segment:
                del self._writable(segment)[key]
                return
        raise KeyError(key)

    def put(self, key: K, value: V) -> V | None:
        """Store a value, and return the one that it replaces or None."""
        for segment in self._segments:
            if key in segment:
                before = segment[key]
                break
        else:
            before, segment = None, self._open_segment()
        (self._writable(segment) if self._shared else segment)[key] = value
        return before

    def append_new(self, pairs: list[tuple[K, V]]) -> None:
        """Add pairs whose keys are known to be absent. This is several times as fast as `update`."""
        remaining, count = iter(pairs), len(pairs)
        while count > 0:
            segment = self._writable(self._open_segment())
            room = _SEGMENT_KEYS - len(segment)
            segment.update(islice(remaining, room))
            count -= room

    def clear(self) -> None:
        """Remove all keys. Other threads can run while the memory is freed."""
        segments, self._segments, self._shared = self._segments, [{}], set()
        while segments:
            segments.pop()

    def copy(self) -> dict[K, V]:
        """Return the items as a plain dict."""
        items: dict[K, V] = {}
        for segment in self._segments:
            items.update(segment)
        return items

    def frozen_items(self) -> Iterator[tuple[K, V]]:
        """Return the current items. Later writes do not affect them, and any thread may read them."""
        self._shared = set(map(id, self._segments))
        return _drain(self._segments[::-1])

    def _writable(self, segment: dict[K, V]) -> dict[K, V]:
        if id(segment) not in self._shared:
            return segment
        self._shared.remove(id(segment))
        position = next(n for n, each in enumerate(self._segments) if each is segment)
        copy = self._segments[position] = segment.copy()
        return copy

    def _open_segment(self) -> dict[K, V]:
        """Return the last segment, after adding an empty one if it is full."""
        if len(self._segments[-1]) >= _SEGMENT_KEYS:
            self._merge_one_pair()
            self._segments.append({})
        return self._segments[-1]

    def _merge_one_pair(self) -> None:
        """Merge two neighbors that removals have thinned out, so that segments do not accumulate."""
        for position in range(len(self._segments) - 1):
            first, second = self._segments[position : position + 2]
            if len(first) + len(second) <= _SEGMENT_KEYS:
                self._shared -= {id(first), id(second)}
                self._segments[position : position + 2] = [first | second]
                return

    def __reduce__(self) -> tuple[Any, ...]:
        """Describe the items alone, because equal replicas may divide them into different segments."""
        return type(self), (), None, None, iter(self.copy().items())

    def __repr__(self) -> str:
        return repr(self.copy())


def _drain(segments: list[dict[K, V]]) -> Iterator[tuple[K, V]]:
    """Yield the items of the segments, last segment first, and release each segment after its items."""
    while segments:
        yield from segments.pop().items()
