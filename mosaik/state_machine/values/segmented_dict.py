"""A dict for large state, whose growth and snapshots do not stall the event loop.

Theory of operation
-------------------
Python resizes or copies a dict in one step that holds the interpreter lock. With a million keys that
takes 30 to 200 ms. This dict keeps its items in *segments*, plain dicts of a bounded size, so each such
step is bounded too. A new key goes to the newest segment, which preserves the insertion order. An index
gives each key's segment, and is itself divided by the keys' hashes. The price is a second lookup, and
about 30 bytes per key.

A snapshot copies nothing and does not need the index. It takes the segments as they are, and the first
write to each of them afterwards replaces that segment with a copy.
"""

from collections import defaultdict
from collections.abc import Iterator, MutableMapping
from itertools import chain
from typing import Any, Final, overload

#: The most keys in a segment: as many as fit a hash table of 8,192 slots. Copying it takes under 1 ms.
_SEGMENT_KEYS: Final = 5461
#: The number of parts of the index. A prime spreads keys whose hashes share their low bits.
_INDEX_PARTS: Final = 251


class SegmentedDict[K, V](MutableMapping[K, V]):
    """A mapping in insertion order that is split into small dicts (segments), so that no step is slow.

    `frozen_items` takes a point-in-time view of the items without copying them.
    """

    __slots__ = ("_index", "_newest", "_segments", "_shared", "_size")

    def __init__(self) -> None:
        #: The segments by number, oldest first. Only the newest may be empty.
        self._segments: dict[int, dict[K, V]] = {0: {}}
        self._newest = 0
        #: Each key's segment number. The garbage collector skips dicts of strings and integers.
        self._index = defaultdict[int, dict[K, int]](dict)
        #: The numbers of the segments that a view may still read, which must not be modified.
        self._shared: set[int] = set()
        self._size = 0

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[K]:
        return chain.from_iterable(self._segments.values())

    def __reversed__(self) -> Iterator[K]:
        return chain.from_iterable(map(reversed, reversed(self._segments.values())))

    def __getitem__(self, key: K) -> V:
        return self._segments[self._index[hash(key) % _INDEX_PARTS][key]][key]

    def __setitem__(self, key: K, value: V) -> None:
        self.put(key, value)

    def __delitem__(self, key: K) -> None:
        number = self._index[hash(key) % _INDEX_PARTS].pop(key)
        segment = self._writable(number)
        del segment[key]
        self._size -= 1
        if number == self._newest:
            return
        if not segment:
            del self._segments[number]
        elif len(segment).bit_count() == 1:  # A dict keeps its memory when keys are removed.
            self._segments[number] = dict(segment.items())

    @overload
    def get(self, key: K, /) -> V | None: ...
    @overload
    def get[T](self, key: K, /, default: V | T) -> V | T: ...
    def get(self, key: K, /, default: Any = None) -> Any:
        """Return the value of a key, or ``default``. The inherited method takes twice as long."""
        number = self._index[hash(key) % _INDEX_PARTS].get(key)
        return default if number is None else self._segments[number][key]

    def put(self, key: K, value: V) -> V | None:
        """Store a value, and return the one that it replaces or None."""
        index = self._index[hash(key) % _INDEX_PARTS]
        number = index.get(key)
        if number is None:
            number = index[key] = self._make_room(1)
            self._size += 1
        segment = self._writable(number) if number in self._shared else self._segments[number]
        before = segment.get(key)
        segment[key] = value
        return before

    def append_new(self, pairs: list[tuple[K, V]]) -> None:
        """Add pairs whose keys are known to be absent. This is twice as fast as `update`."""
        for start in range(0, len(pairs), _SEGMENT_KEYS):
            run = dict(pairs[start : start + _SEGMENT_KEYS])
            number, index = self._make_room(len(run)), self._index
            self._writable(number).update(run)
            for key in run:
                index[hash(key) % _INDEX_PARTS][key] = number
            self._size += len(run)

    def clear(self) -> None:
        """Remove all keys. Other threads can run while the memory is freed."""
        segments, index = self._segments, self._index
        self.__init__()  # type: ignore[misc]  # the empty state
        while index:
            index.popitem()
        while segments:
            segments.popitem()

    def copy(self) -> dict[K, V]:
        items: dict[K, V] = {}
        for segment in self._segments.values():
            items.update(segment)
        return items

    def frozen_items(self) -> Iterator[tuple[K, V]]:
        """Return the current items. Later writes do not affect them, and any thread may read them."""
        self._shared = set(self._segments)
        return _drain(list(reversed(self._segments.values())))

    def _make_room(self, count: int) -> int:
        """Return the number of the inner dict for new keys, after adding one if `count` keys do not fit."""
        if len(self._segments[self._newest]) + count > _SEGMENT_KEYS:
            self._newest += 1
            self._segments[self._newest] = {}
        return self._newest

    def _writable(self, number: int) -> dict[K, V]:
        if number in self._shared:
            self._shared.remove(number)
            self._segments[number] = self._segments[number].copy()
        return self._segments[number]

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle only the items, because equal replicas may divide them differently among the inner dicts."""
        return type(self), (), None, None, iter(self.copy().items())

    def __repr__(self) -> str:
        return repr(self.copy())


def _drain[K, V](segments: list[dict[K, V]]) -> Iterator[tuple[K, V]]:
    """Yield the items of a list of dicts, last dict first, and remove each dict so that it can be freed."""
    while segments:
        yield from segments.pop().items()
