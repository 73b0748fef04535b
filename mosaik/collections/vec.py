"""`Vec`, a replicated list."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Unpack, overload

from mosaik.collections.base import Collection, OpenOptions, stored_type
from mosaik.collections.replica.elements import Elements, TypeOf
from mosaik.collections.replica.machine import Write
from mosaik.collections.replica.vector import (
    Extend,
    Insert,
    Remove,
    Replace,
    Swap,
    Truncate,
    Vector,
)
from mosaik.errors import InvalidRequest, OutOfRange
from mosaik.network import Network
from mosaik.state_machine.protocol.calls import preview


class VecReader[T](Collection[Vector], Sequence[T]):
    """A read-only handle of a `Vec`. It is a `Sequence`, and a slice of it is a plain list."""

    _kind = "vec"

    def __init__(
        self, network: Network, name: str, value_type: TypeOf[T], options: OpenOptions
    ) -> None:
        self._values: Elements[T] = Elements(stored_type(value_type, options))
        super().__init__(network, name, options, Vector, self._values.shape)

    @overload
    def __getitem__(self, index: int) -> T: ...
    @overload
    def __getitem__(self, index: slice) -> list[T]: ...
    def __getitem__(self, index: int | slice) -> T | list[T]:
        vector = self._contents
        if isinstance(index, slice):
            items, wanted = vector.items, range(len(vector))[index]
            # A deque cannot be sliced, and finds an index by walking over blocks of 64 items.
            cells = [items[at] for at in wanted] if len(wanted) <= 64 else [*items][index]
            return [*map(self._values.decode, cells)]
        if not vector.has_index(index):
            raise OutOfRange(f"{self.name!r} has no index {index}; its length is {len(vector)}")
        return self._values.decode(vector.items[index])

    def get(self, index: int) -> T | None:
        """Return the value at an index, or None if there is none. 0 is the front and -1 the back."""
        return self[index] if self._contents.has_index(index) else None

    def __contains__(self, value: object) -> bool:
        return self._values.probe(value) in self._contents.items

    def index(self, value: Any, start: int = 0, stop: int | None = None) -> int:
        """Return the first index of a value, like `list.index`. Raise `ValueError` if it is absent."""
        items = self._contents.items
        try:
            return items.index(
                self._values.probe(value), start, len(items) if stop is None else stop
            )
        except ValueError:
            raise ValueError(f"{preview(value)} is not in {self.name!r}") from None

    def count(self, value: Any) -> int:
        """Return the number of occurrences of a value."""
        return self._contents.items.count(self._values.probe(value))

    def __iter__(self) -> Iterator[T]:
        return map(self._values.decode, self._contents.frozen_rows())

    def __reversed__(self) -> Iterator[T]:
        return map(self._values.decode, list(reversed(self._contents.items)))


class Vec[T](VecReader[T]):
    """A replicated list that is fast at both ends.

    A negative index counts from the end. The index of a write is checked when the write is applied.
    If it is out of range then, the write changes nothing and raises `OutOfRange`, an `IndexError`.
    """

    _is_writer = True

    @staticmethod
    def writer[U](
        network: Network, name: str, value_type: TypeOf[U], **options: Unpack[OpenOptions]
    ) -> Vec[U]:
        """Open the list for reading and writing. See `Collection` for the arguments and errors."""
        return Vec(network, name, value_type, options)

    @staticmethod
    def reader[U](
        network: Network, name: str, value_type: TypeOf[U], **options: Unpack[OpenOptions]
    ) -> VecReader[U]:
        """Open the list for reading only, on a node that does not vote. The arguments are as for `writer`."""
        return VecReader(network, name, value_type, options)

    async def push_back(self, value: T) -> int:
        """Append a value, and return its index."""
        return await self._write(Extend([self._values.encode(value)]))

    async def push_front(self, value: T) -> None:
        """Insert a value before all others."""
        await self.insert(0, value)

    async def extend(self, values: Iterable[T]) -> range:
        """Append many values in one write, and return their indices."""
        encoded = self._values.encode_all(values)
        first = await self._write(Extend(encoded)) if encoded else len(self)
        return range(first, first + len(encoded))

    async def insert(self, index: int, value: T) -> None:
        """Insert a value before an index. As in a list, an index out of range means the nearer end."""
        await self._write(Insert(index, self._values.encode(value)))

    async def replace(self, index: int, value: T) -> T:
        """Store a value at an index, and return the previous value."""
        command = Replace(index, self._values.encode(value))
        return self._values.decode(await self._write_at(command, f"index {index}"))

    async def swap(self, first: int, second: int) -> None:
        """Exchange the values at two indices."""
        await self._write_at(Swap(first, second), f"index {first} or no index {second}")

    async def pop(self, index: int = -1) -> T:
        """Remove the value at an index, and return it."""
        return self._values.decode(await self._write_at(Remove(index), f"index {index}"))

    async def pop_front(self) -> T:
        """Remove the first value and return it. Raise `OutOfRange` if the list is empty."""
        return self._values.decode(await self._write_at(Remove(0), "value to pop"))

    async def pop_back(self) -> T:
        """Remove the last value and return it. Raise `OutOfRange` if the list is empty."""
        return self._values.decode(await self._write_at(Remove(-1), "value to pop"))

    async def truncate(self, length: int) -> int:
        """Keep at most the first ``length`` values, and return the number of values removed.

        Raises:
            Rejected: ``length`` is negative.
        """
        if length < 0:
            raise InvalidRequest(f"cannot truncate {self.name!r} to {length}; pass 0 or more")
        return await self._write(Truncate(length))

    async def clear(self) -> int:
        """Remove all values, and return their number."""
        return await self.truncate(0)

    async def _write_at[U](self, command: Write[U | None], missing: str) -> U:
        result = await self._write(command)
        if result is None:
            raise OutOfRange(f"{self.name!r} had no {missing}, so nothing was changed")
        return result
