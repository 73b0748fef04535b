"""The contents and commands of `Dict`, `Set`, `Cell` and `Once`: a dict of encoded keys and values."""

from collections.abc import Iterator
from typing import Any

from mosaik.collections.replica.machine import Contents, Write
from mosaik.state_machine.values.segmented_dict import SegmentedDict


class Put(Write[bytes | None], frozen=True, tag=1):
    """Store a value, or remove the key if the value is None. The result is the previous value."""

    key: bytes
    value: bytes | None

    def apply(self, table: Table, /) -> bytes | None:
        return table.put(self.key, self.value)


class PutMany(Write[int], frozen=True, tag=2):
    """Store values in order. The result is the number of new keys."""

    pairs: list[tuple[bytes, bytes]]

    def apply(self, table: Table, /) -> int:
        return sum(table.put(key, value) is None for key, value in self.pairs)


class RemoveMany(Write[int], frozen=True, tag=3):
    """Remove keys. The result is the number of keys that were present."""

    keys: list[bytes]

    def apply(self, table: Table, /) -> int:
        return sum(table.put(key, None) is not None for key in self.keys)


class Exchange(Write[bool], frozen=True, tag=4):
    """Store `new` if the key's value equals `expected`. The result is True if it did.

    In both fields, None means that the key is absent.
    """

    key: bytes
    expected: bytes | None
    new: bytes | None

    def apply(self, table: Table, /) -> bool:
        if table.items.get(self.key) != self.expected:
            return False
        table.put(self.key, self.new)
        return True


class Clear(Write[int], frozen=True, tag=5):
    """Remove all keys. The result is their number."""

    def apply(self, table: Table, /) -> int:
        count = len(table)
        table.items.clear()
        table.has_changed = count > 0
        return count


class SetDefault(Write[bytes], frozen=True, tag=6):
    """Store a value if the key is absent. The result is the key's value."""

    key: bytes
    value: bytes

    def apply(self, table: Table, /) -> bytes:
        table.put(self.key, table.items.get(self.key, self.value))
        return table.items[self.key]


class PopLast(Write[tuple[bytes, bytes] | None], frozen=True, tag=7):
    """Remove the newest key. The result is the key and its value, or None if there is none."""

    def apply(self, table: Table, /) -> tuple[bytes, bytes] | None:
        key = next(reversed(table.items), None)
        return None if key is None else (key, table.put(key, None) or b"")


class Table(Contents):
    """The contents of a collection as a dict from encoded keys to encoded values, in insertion order."""

    command_type = Put | PutMany | RemoveMany | Exchange | Clear | SetDefault | PopLast
    row_type = tuple[bytes, bytes]

    def __init__(self) -> None:
        super().__init__()
        self.items = SegmentedDict[bytes, bytes]()

    def put(self, key: bytes, value: bytes | None) -> bytes | None:
        """Store a value, or remove the key if the value is None. Return the previous value."""
        previous = self.items.pop(key, None) if value is None else self.items.put(key, value)
        self.has_changed |= value != previous
        return previous

    def __len__(self) -> int:
        return len(self.items)

    def frozen_rows(self) -> Iterator[tuple[bytes, bytes]]:
        return self.items.frozen_items()

    def load(self, rows: list[Any]) -> None:
        self.items.append_new(rows)

    def free(self) -> None:
        self.items.clear()
