"""Subclasses of `set` and `frozenset` that iterate in sorted order, and so alike on every member.

A `Machine` usually stores a set attribute as one row for each item, and such a set iterates in sorted order
too. These classes hold a set attribute that has no rows: one that was just assigned, one whose items are
records, and that of a machine in no group. Saved values name these classes.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any, Final

from mosaik.encoding.annotations import class_in
from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.state_machine.values.keys import UnsupportedKey, sort_key_of

_codec: Final[Codec[Any]] = PlainCodec(Any)


def _encode(item: Any) -> bytes:
    with suppress(UnsupportedKey):
        return sort_key_of(item)
    try:
        return _codec.encode_canonical(item)
    except OverflowError, UnicodeEncodeError:  # State may hold what no command can.
        return ascii(item).encode()


def _sort_key(items: Iterable[object]) -> Callable[[Any], Any] | None:
    """Return the `key=` function that orders a set's items, or None if they sort naturally."""
    classes = set(map(type, items))
    return None if classes in ({str}, {bytes}, {int}) else _encode


class StableSet(set[Any]):
    """A set whose iteration and `pop` follow the sorted order of its items."""

    __slots__ = ()

    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(super().__iter__(), key=_sort_key(super().__iter__())))

    def pop(self) -> Any:
        if not self:
            raise KeyError("pop from an empty set")
        item = min(super().__iter__(), key=_sort_key(super().__iter__()))
        self.remove(item)
        return item


class StableFrozenSet(frozenset[Any]):
    """A frozenset whose iteration follows the sorted order of its items."""

    __slots__ = ()

    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(super().__iter__(), key=_sort_key(super().__iter__())))


def stable_set_type(of: Any) -> type[Any] | None:
    """Return `StableSet` or `StableFrozenSet` for a declared set type, and None for any other type."""
    cls = class_in(of)
    return StableSet if cls is set else StableFrozenSet if cls is frozenset else None
