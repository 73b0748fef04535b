"""`Table`, a mapping that is sorted by its keys."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, MutableMapping
from datetime import date, datetime
from itertools import islice
from reprlib import recursive_repr
from typing import Any, TypeVar

from sortedcontainers import SortedDict

from mosaik.state_machine.values.key_kinds import KeyKinds, kinds_in, require_kinds
from mosaik.state_machine.values.keys import (
    AFTER,
    END,
    require_same_key,
    stored_key,
    table_place_of,
)

K = TypeVar("K")
V = TypeVar("V")


class Table(MutableMapping[K, V]):
    """A mapping that is sorted by key, and reads a range of keys without touching the others.

    As an attribute of a `Machine`, it needs no default: `orders: Table[tuple[str, int], Order]`.

    Keys are text, bytes, numbers, decimals, UUIDs, dates, datetimes, enums, or tuples of them. Any other
    key raises `TypeError`. A loop may add and remove keys: it continues after the last key that it saw.

    Aware datetimes are sorted by their instant, after all naive ones. As keys, they keep their offset from
    UTC, but not their zone.

    Args:
        items: A mapping, or pairs of a key and a value.
    """

    __slots__ = ("_pairs",)

    def __init__(self, items: Mapping[K, V] | Iterable[tuple[K, V]] = (), /) -> None:
        self._pairs: SortedDict[bytes, tuple[K, V]] = SortedDict()
        self.update(items)

    def range(
        self,
        *,
        start: K | tuple[Any, ...] | None = None,
        stop: K | tuple[Any, ...] | None = None,
        prefix: str | bytes | tuple[Any, ...] | None = None,
        after: K | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[tuple[K, V]]:
        """Return an iterator over the keys and values that meet all the given conditions.

        Args:
            start: The lowest key. A tuple may be shorter than the keys.
            stop: The key before which the range ends.
            prefix: The first characters or bytes of the keys, or a tuple of their first items.
            after: The last key of the previous page, which need not exist any more. The range continues
                with the next higher key or, with `reverse`, the next lower one.
            reverse: Whether to begin with the highest key. The range stays the same.
            limit: The most pairs to return.

        Raises:
            TypeError: A bound or one of its items is not of the kind of the keys, such as text for a number.
            ValueError: The limit is negative.
        """
        if limit is not None and limit < 0:
            raise ValueError(f"limit must be 0 or more, not {limit}")
        cursor: Any = after
        if type(after) is list:  # JSON has no tuples.
            cursor = tuple(cursor)
        low = b"" if start is None else self._bound("start", start)
        high = AFTER if stop is None else self._bound("stop", stop)
        if prefix is not None:
            first, end = _span(prefix, self._bound("prefix", prefix))
            low, high = max(low, first), min(high, end)
        if after is not None and reverse:
            high = min(high, self._bound("after", cursor))
        elif after is not None:
            low = max(low, self._bound("after", cursor) + END)
        return islice(self._between(low, high, reverse), limit)

    def _bound(self, name: str, key: object) -> bytes:
        place = table_place_of(key)
        if (times := _kinds_of_times(key)) and self:
            self._require_comparable(name, times)
        require_kinds(name, key, self._key_kinds())
        return place

    def _require_comparable(self, name: str, times: dict[int, str]) -> None:
        """Refuse a bound that Python could not compare either. It would select all keys or none."""
        first, last = (_kinds_of_times(next(keys)) for keys in (iter(self), reversed(self)))
        for position, kind in times.items():
            if kind not in (first.get(position, kind), last.get(position, kind)):
                raise TypeError(
                    f"{name} has {kind} where the keys have {first[position]}; convert it to that"
                )

    def _key_kinds(self) -> Iterable[KeyKinds]:
        return map(kinds_in, self)

    def _between(self, low: bytes, high: bytes, reverse: bool) -> Iterator[tuple[K, V]]:
        while place := next(self._pairs.irange(low, high, (True, False), reverse), None):
            yield self._pairs[place]
            low, high = (low, place) if reverse else (place + END, high)

    def __getitem__(self, key: K) -> V:
        if (pair := self._pairs.get(table_place_of(key))) is None:
            raise KeyError(key)
        require_same_key(pair[0], key)
        return pair[1]

    def __setitem__(self, key: K, value: V) -> None:
        place = table_place_of(key)
        stored, _ = self._pairs.get(place, (stored_key(key, place), value))
        require_same_key(stored, key)
        self._pairs[place] = stored, value

    def __delitem__(self, key: K) -> None:
        if key not in self:
            raise KeyError(key)
        del self._pairs[table_place_of(key)]

    def __len__(self) -> int:
        return len(self._pairs)

    def __iter__(self) -> Iterator[K]:
        return (key for key, _ in self.range())

    def __reversed__(self) -> Iterator[K]:
        return (key for key, _ in self.range(reverse=True))

    def popitem(self) -> tuple[K, V]:
        """Remove and return the pair with the highest key. Raise `KeyError` if the table is empty."""
        for key in reversed(self):
            return key, self.pop(key)
        raise KeyError("popitem(): the table is empty")

    def copy(self) -> Table[K, V]:
        """Return a new table with the same keys and values."""
        return Table(self.range())

    def __reduce__(self) -> tuple[Any, ...]:
        return Table, (), None, None, self.range()

    @recursive_repr()
    def __repr__(self) -> str:
        return f"Table({dict(self.range())!r})"


def _kinds_of_times(key: Any) -> dict[int, str]:
    """Describe the dates and datetimes in a key, by their position."""
    kinds: dict[int, str] = {}
    for position, part in enumerate(key if issubclass(key.__class__, tuple) else (key,)):
        if isinstance(part, datetime):
            kinds[position] = (
                "a naive datetime" if part.utcoffset() is None else "an aware datetime"
            )
        elif isinstance(part, date):
            kinds[position] = "a date"
    return kinds


def _span(prefix: object, place: bytes) -> tuple[bytes, bytes]:
    """Return the bounds of the places whose keys start with a prefix."""
    first = place.removesuffix(END)
    if isinstance(prefix, tuple | str):
        return first, first + AFTER
    if not isinstance(prefix, bytes):
        raise TypeError(f"prefix must be text, bytes or a tuple, not {prefix!r:.100}; use start=")
    stem = first.rstrip(b"\xff")
    return first, stem[:-1] + bytes([stem[-1] + 1])
