"""`Dict`, a replicated dictionary."""

from collections.abc import ItemsView, Iterable, Iterator, Mapping, ValuesView
from typing import Unpack, cast

from mosaik.collections.base import Collection, OpenOptions, stored_type
from mosaik.collections.replica.elements import Elements, Keys, TypeOf, one_write
from mosaik.collections.replica.table import Clear, Exchange, Put, PutMany, RemoveMany, Table
from mosaik.network import Network


class DictReader[K, V](Collection[Table], Mapping[K, V]):
    """A read-only handle of a `Dict`. It is a `Mapping` that iterates in insertion order."""

    _kind = "map"

    def __init__(
        self,
        network: Network,
        name: str,
        key_type: TypeOf[K],
        value_type: TypeOf[V],
        options: OpenOptions,
    ) -> None:
        self._keys: Keys[K] = Keys(stored_type(key_type, options))
        self._values: Elements[V] = Elements(stored_type(value_type, options))
        shapes = (self._keys.shape, self._values.shape)
        super().__init__(network, name, options, Table, *shapes, flaw=self._keys.flaw)

    def __getitem__(self, key: K) -> V:
        value = self._contents.items.get(self._keys.probe(key))
        if value is None:
            raise KeyError(key)
        return self._values.decode(value)

    def __contains__(self, key: object) -> bool:
        return self._keys.probe(key) in self._contents.items

    def __iter__(self) -> Iterator[K]:
        return (self._keys.decode(key) for key, _ in self._contents.frozen_rows())

    def _iter_values(self) -> Iterator[V]:
        return (self._values.decode(value) for _, value in self._contents.frozen_rows())

    def values(self) -> ValuesView[V]:
        """Return a view of the values. Writes do not affect an iteration that has begun."""
        return _Values(self)

    def items(self) -> ItemsView[K, V]:
        """Return a view of the keys and values. Writes do not affect an iteration that has begun."""
        return _Items(self)


# The standard views look up each key during the iteration, and fail if it has been removed.
class _Values[V](ValuesView[V]):
    _mapping: DictReader[object, V]

    def __iter__(self) -> Iterator[V]:
        return self._mapping._iter_values()  # pyright: ignore[reportPrivateUsage]


class _Items[K, V](ItemsView[K, V]):
    _mapping: DictReader[K, V]

    def __iter__(self) -> Iterator[tuple[K, V]]:
        return zip(self._mapping, self._mapping.values(), strict=True)


class Dict[K, V](DictReader[K, V]):
    """A replicated dictionary."""

    _is_writer = True

    @staticmethod
    def writer[K2, V2](
        network: Network,
        name: str,
        key_type: TypeOf[K2],
        value_type: TypeOf[V2],
        **options: Unpack[OpenOptions],
    ) -> Dict[K2, V2]:
        """Open the map for reading and writing. See `Collection` for the arguments and errors."""
        return Dict(network, name, key_type, value_type, options)

    @staticmethod
    def reader[K2, V2](
        network: Network,
        name: str,
        key_type: TypeOf[K2],
        value_type: TypeOf[V2],
        **options: Unpack[OpenOptions],
    ) -> DictReader[K2, V2]:
        """Open the map for reading only, on a node that does not vote. The arguments are as for `writer`."""
        return DictReader(network, name, key_type, value_type, options)

    async def insert(self, key: K, value: V) -> V | None:
        """Store a value. Return the previous value, or None if the key was absent."""
        command = Put(self._keys.encode(key), self._values.encode(value))
        return self._values.decode_optional(await self._write(command))

    async def extend(self, items: Mapping[K, V] | Iterable[tuple[K, V]]) -> int:
        """Store many values in one write, like `dict.update`. Return the number of new keys."""
        pairs = cast("Mapping[K, V]", items).items() if isinstance(items, Mapping) else items
        encoded = one_write((self._keys.encode(key), self._values.encode(it)) for key, it in pairs)
        return await self._write(PutMany(encoded)) if encoded else 0

    async def remove(self, key: K) -> V | None:
        """Remove a key. Return its value, or None if it was absent."""
        return self._values.decode_optional(await self._write(Put(self._keys.encode(key), None)))

    async def remove_many(self, keys: Iterable[K]) -> int:
        """Remove many keys in one write. Return the number of keys that were present."""
        encoded = self._keys.encode_all(keys)
        return await self._write(RemoveMany(encoded)) if encoded else 0

    async def compare_exchange(self, key: K, expected: V | None, new: V | None) -> bool:
        """Replace the value of a key only if it is the expected one, and return True if it was.

        An ``expected`` of None requires the key to be absent, and a ``new`` of None removes it.
        """
        encode = self._values.encode_optional
        return await self._write(Exchange(self._keys.encode(key), encode(expected), encode(new)))

    async def clear(self) -> int:
        """Remove all keys, and return their number."""
        return await self._write(Clear())
