"""`Cell` and `Once`, the replicated collections of at most one value."""

from typing import Final, Unpack

from mosaik.collections.base import Collection, OpenOptions, stored_type
from mosaik.collections.replica.elements import Elements, TypeOf
from mosaik.collections.replica.table import Exchange, Put, Table
from mosaik.network import Network

#: The only key of the table.
_KEY: Final = b""


def _has_value(table: Table) -> bool:
    return _KEY in table.items


class CellReader[T](Collection[Table]):
    """A read-only handle of a `Cell`. ``bool(handle)`` is True if the cell has a value."""

    _kind = "cell"

    def __init__(
        self, network: Network, name: str, value_type: TypeOf[T], options: OpenOptions
    ) -> None:
        self._values: Elements[T] = Elements(stored_type(value_type, options))
        super().__init__(network, name, options, Table, self._values.shape)

    def get(self) -> T | None:
        """Return the value, or None if there is none."""
        return self._values.decode_optional(self._contents.items.get(_KEY))

    async def wait(self) -> T:
        """Wait until this replica has a value, and return it.

        Raises:
            GroupTerminated: The group ended on this node first.
        """
        values, waiting = self._values, self._replica.until(self.group.when(), _has_value)
        del self  # A wait without a deadline must not keep the group of a dropped handle running.
        return values.decode((await waiting).items[_KEY])


class Cell[T](CellReader[T]):
    """A replicated variable that is empty or has one value."""

    _is_writer = True

    @staticmethod
    def writer[U](
        network: Network, name: str, value_type: TypeOf[U], **options: Unpack[OpenOptions]
    ) -> Cell[U]:
        """Open the cell for reading and writing. See `Collection` for the arguments and errors."""
        return Cell(network, name, value_type, options)

    @staticmethod
    def reader[U](
        network: Network, name: str, value_type: TypeOf[U], **options: Unpack[OpenOptions]
    ) -> CellReader[U]:
        """Open the cell for reading only, on a node that does not vote. The arguments are as for `writer`."""
        return CellReader(network, name, value_type, options)

    async def set(self, value: T) -> T | None:
        """Store a value. Return the previous value, or None if there was none."""
        return self._values.decode_optional(
            await self._write(Put(_KEY, self._values.encode(value)))
        )

    async def compare_exchange(self, expected: T | None, new: T | None) -> bool:
        """Replace the value only if it is the expected one, and return True if it was.

        An ``expected`` of None requires the cell to be empty, and a ``new`` of None empties it.
        """
        encode = self._values.encode_optional
        return await self._write(Exchange(_KEY, encode(expected), encode(new)))

    async def clear(self) -> T | None:
        """Empty the cell. Return its value, or None if there was none."""
        return self._values.decode_optional(await self._write(Put(_KEY, None)))


class OnceReader[T](CellReader[T]):
    """A read-only handle of a `Once`. ``bool(handle)`` is True if the value has been set."""

    _kind = "once"


class Once[T](OnceReader[T]):
    """A replicated variable that is set once. The first committed value stays forever."""

    _is_writer = True

    @staticmethod
    def writer[U](
        network: Network, name: str, value_type: TypeOf[U], **options: Unpack[OpenOptions]
    ) -> Once[U]:
        """Open the variable for reading and writing. See `Collection` for the arguments and errors."""
        return Once(network, name, value_type, options)

    @staticmethod
    def reader[U](
        network: Network, name: str, value_type: TypeOf[U], **options: Unpack[OpenOptions]
    ) -> OnceReader[U]:
        """Open the variable for reading only, on a node that does not vote. See `writer` for arguments."""
        return OnceReader(network, name, value_type, options)

    async def set(self, value: T) -> bool:
        """Store a value unless one is already set, and return True if this call stored it.

        If another write came first, `get` returns the value of that write.
        """
        return await self._write(Exchange(_KEY, None, self._values.encode(value)))
