"""`KeyOrder`: the sort keys of an index that has a descending field, or that holds None.

Theory of operation
-------------------
Rows are always sorted by their bytes, in memory and on disk, so the order is in the sort key alone. The key
itself is stored beside it, with its natural values.

A descending field has each byte of its sort key inverted. That reverses the order only if no sort key begins
with another, but a text begins one that goes on with a zero byte. So `END` is appended first.

None in a field gets a byte above every kind, so it is last, or first once it is inverted. Within a field that
is a tuple, None stays the lowest item, as in any `Table`. These bytes are part of the log format.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

from mosaik.encoding.size import MAX_BUILT_BYTES
from mosaik.state_machine.values.keys import (
    END,
    INVERTED,
    KINDS,
    LAST_NONE,
    TUPLE,
    key_too_large,
    parts_of,
    successor,
    table_sort_key_of,
)


class KeyOrder(NamedTuple):
    """The order of an index's keys. The record's key, which may follow the fields, is always ascending.

    Attributes:
        descending: The positions of the descending fields.
        optional: The positions of the fields that hold None.
        is_tuple: Whether a key is a tuple of fields. Otherwise it is the only field, which is descending.
    """

    descending: frozenset[int]
    optional: frozenset[int]
    is_tuple: bool

    def sort_key(self, key: Any) -> bytes:
        """Return the sort key of a key, or of a bound, which may have fewer fields."""
        fields: Any = key
        if not self.is_tuple:
            return self.field(0, key)
        if not isinstance(key, tuple):
            return table_sort_key_of(key)
        pieces, room = [TUPLE], MAX_BUILT_BYTES
        for at, field in enumerate(fields):
            pieces.append(piece := self.field(at, field))
            if (room := room - len(piece)) < 0:
                raise key_too_large()
        return b"".join(pieces) + END

    def field(self, at: int, value: Any) -> bytes:
        """Return the bytes that a value of the field at this position adds to a sort key."""
        if at in self.descending:
            ascending = LAST_NONE if value is None else table_sort_key_of(value)
            return (ascending + END).translate(INVERTED)
        return LAST_NONE if value is None and at in self.optional else table_sort_key_of(value)

    def parts_of(self, key: Any) -> Iterator[tuple[bytes, str]]:
        """Yield what `keys.parts_of` does, for the sort key that `key` has in this order."""
        before = b""
        if self.is_tuple:
            yield before, KINDS[TUPLE]
            before = TUPLE
        for at, field in enumerate(key if self.is_tuple else [key]):
            for within, kind in parts_of(field):
                yield before + within.translate(INVERTED if at in self.descending else None), kind
            before += self.field(at, field)

    def ends_in_descending_tuple(self, bound: Any) -> bool:
        """Return True if the last field of a bound is descending, and is a tuple."""
        fields = bound if self.is_tuple else [bound]
        return len(fields) - 1 in self.descending and isinstance(fields[-1], tuple)

    def mirrored(self, prefix: Any, low: bytes, high: bytes) -> tuple[bytes, bytes]:
        """Return the range of the sort keys that begin with a prefix which ends within a descending field.

        `low` and `high` are that range in a table whose keys are all ascending.
        """
        head, start = b"", 0
        if self.is_tuple:
            head, start = self.sort_key(prefix[:-1])[:-1], len(table_sort_key_of(prefix[:-1])) - 1
        first, end = (head + successor(it[start:].translate(INVERTED)) for it in (high, low))
        return first, end
