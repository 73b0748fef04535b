"""The contents and commands of `Vec`. A command with an index out of range has the result None."""

from collections import deque
from collections.abc import Iterator
from typing import Any

from mosaik.collections.replica.machine import Contents, Write


class Extend(Write[int], frozen=True, tag=1):
    """Append values. The result is the index of the first one."""

    values: list[bytes]

    def apply(self, vector: Vector, /) -> int:
        first = len(vector)
        vector.items.extend(self.values)
        vector.has_changed = bool(self.values)
        return first


class Insert(Write[None], frozen=True, tag=2):
    """Insert a value before an index, or at the nearer end if the index is out of range."""

    index: int
    value: bytes

    def apply(self, vector: Vector, /) -> None:
        vector.items.insert(min(self.index, len(vector)), self.value)
        vector.has_changed = True


class Replace(Write[bytes | None], frozen=True, tag=3):
    """Store a value at an index. The result is the previous value."""

    index: int
    value: bytes

    def apply(self, vector: Vector, /) -> bytes | None:
        if not vector.has_index(self.index):
            return None
        previous, vector.items[self.index] = vector.items[self.index], self.value
        vector.has_changed = previous != self.value
        return previous


class Remove(Write[bytes | None], frozen=True, tag=4):
    """Remove the value at an index. The result is that value."""

    index: int

    def apply(self, vector: Vector, /) -> bytes | None:
        if not vector.has_index(self.index):
            return None
        removed = vector.items[self.index]
        del vector.items[self.index]
        vector.has_changed = True
        return removed


class Swap(Write[bool | None], frozen=True, tag=5):
    """Exchange the values at two indices. The result is True."""

    first: int
    second: int

    def apply(self, vector: Vector, /) -> bool | None:
        if not (vector.has_index(self.first) and vector.has_index(self.second)):
            return None
        items = vector.items
        items[self.first], items[self.second] = items[self.second], items[self.first]
        vector.has_changed = items[self.first] != items[self.second]
        return True


class Truncate(Write[int], frozen=True, tag=6):
    """Keep at most `length` values. The result is the number of values removed."""

    length: int

    def apply(self, vector: Vector, /) -> int:
        count = max(0, len(vector) - max(0, self.length))
        if count == len(vector):
            vector.items.clear()
        else:
            for _ in range(count):
                vector.items.pop()
        vector.has_changed = count > 0
        return count


class Vector(Contents):
    """A sequence of encoded values that is fast at both ends."""

    command_type = Extend | Insert | Replace | Remove | Swap | Truncate
    row_type = bytes

    def __init__(self) -> None:
        super().__init__()
        self.items: deque[bytes] = deque()

    def has_index(self, index: int) -> bool:
        """Return True if there is a value at `index`. A negative index counts from the end."""
        return -len(self.items) <= index < len(self.items)

    def __len__(self) -> int:
        return len(self.items)

    def frozen_rows(self) -> Iterator[bytes]:
        return iter(list(self.items))

    def load(self, rows: list[Any]) -> None:
        self.items.extend(rows)

    def free(self) -> None:
        while self.items:
            self.items.pop()
