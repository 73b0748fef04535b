"""`Set`, a replicated set."""

from collections.abc import Iterable, Iterator
from collections.abc import Set as AbstractSet
from typing import Final, Unpack

from mosaik.collections.base import Collection, OpenOptions, stored_type
from mosaik.collections.replica.elements import Keys, TypeOf
from mosaik.collections.replica.table import Clear, Put, PutMany, RemoveMany, Table
from mosaik.network import Network

#: The value that the table holds for each member.
_PRESENT: Final = b""


class SetReader[T](Collection[Table], AbstractSet[T]):
    """A read-only handle of a `Set`. It iterates in insertion order.

    It compares with other sets, so ``members <= other`` tests for a subset. Operators such as ``&``
    return a plain set.
    """

    _kind = "set"

    def __init__(
        self, network: Network, name: str, value_type: TypeOf[T], options: OpenOptions
    ) -> None:
        self._values: Keys[T] = Keys(stored_type(value_type, options))
        super().__init__(network, name, options, Table, self._values.shape, flaw=self._values.flaw)

    def __contains__(self, value: object) -> bool:
        return self._values.probe(value) in self._contents.items

    def __iter__(self) -> Iterator[T]:
        return (self._values.decode(value) for value, _ in self._contents.frozen_rows())

    @classmethod
    def _from_iterable[U](cls, it: Iterable[U]) -> set[U]:
        return set(it)


class Set[T](SetReader[T]):
    """A replicated set."""

    _is_writer = True

    @staticmethod
    def writer[U](
        network: Network, name: str, value_type: TypeOf[U], **options: Unpack[OpenOptions]
    ) -> Set[U]:
        """Open the set for reading and writing. See `Collection` for the arguments and errors."""
        return Set(network, name, value_type, options)

    @staticmethod
    def reader[U](
        network: Network, name: str, value_type: TypeOf[U], **options: Unpack[OpenOptions]
    ) -> SetReader[U]:
        """Open the set for reading only, on a node that does not vote. The arguments are as for `writer`."""
        return SetReader(network, name, value_type, options)

    async def insert(self, value: T) -> bool:
        """Add a value. Return True if it was absent."""
        return await self._write(Put(self._values.encode(value), _PRESENT)) is None

    async def extend(self, values: Iterable[T]) -> int:
        """Add many values in one write. Return the number of values that were absent."""
        pairs = [(value, _PRESENT) for value in self._values.encode_all(values)]
        return await self._write(PutMany(pairs)) if pairs else 0

    async def discard(self, value: T) -> bool:
        """Remove a value. Return True if it was present."""
        return await self._write(Put(self._values.probe(value), None)) is not None

    async def remove_many(self, values: Iterable[T]) -> int:
        """Remove many values in one write. Return the number of values that were present."""
        encoded = self._values.encode_all(values)
        return await self._write(RemoveMany(encoded)) if encoded else 0

    async def clear(self) -> int:
        """Remove all values, and return their number."""
        return await self._write(Clear())
