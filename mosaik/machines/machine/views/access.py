"""`Access`: what the views of one command or query share."""

from collections.abc import Callable
from typing import Any, Final

from mosaik.errors import CodecError, ConfigError
from mosaik.machines.machine.cells import (
    CellCodec,
    find_header,
    has_same_header,
    header_id,
    is_same_cell,
)
from mosaik.machines.machine.rows.collection import Cell
from mosaik.machines.machine.rows.store import Rows

#: The cell of a new value until the command ends. No encoded value is empty.
UNSAVED: Final = b""


class Access:
    """Reads and writes the cells of one command or query.

    `check` raises when the time is up. `headers` has those that the written cells name.
    """

    __slots__ = ("_owners", "check", "codec", "headers", "is_query", "rows")

    def __init__(
        self, rows: Rows, codec: CellCodec, check: Callable[[], None], is_query: bool
    ) -> None:
        self.rows = rows
        self.codec = codec
        self.check = check
        self.is_query = is_query
        self.headers: dict[bytes, None] = {}
        #: What describes the row of each object with identity, by the object's `id`.
        self._owners: dict[int, tuple[Callable[[Any], str], Any]] = {}

    def header(self, name: bytes) -> bytes:
        for header in self.headers:
            if header_id(header) == name:
                return header
        return find_header(self.rows, name)

    def decode(self, cell: Cell, where: str, shared: bool) -> Any:
        """Return a cell's value. With `shared`, an immutable one may be that of other readers."""
        if type(cell) is not bytes:
            return cell
        if shared and (value := self.codec.immutable.get(cell)) is not None:
            return value
        try:
            return self.codec.decode(cell, self.header, shared)
        except (CodecError, LookupError, TypeError, ValueError) as error:
            raise CodecError(f"{where} cannot be read: {error}") from error

    def encode(self, value: Any, where: str) -> Cell:
        """Return the cell of a key or an empty container."""
        cell, headers, _ = self.codec.encode(value, where, self.check)
        for header in headers:
            self.headers[header] = None
        return cell

    def save(
        self, value: Any, old: Cell, path: str, owner: tuple[Callable[[Any], str], Any]
    ) -> Cell:
        """Return the cell of a row's value, which is `old` itself unless the value has changed."""
        self.check()
        codec = self.codec
        cell, headers, objects = codec.encode(value, path, self.check)
        for each in objects:
            self.claim(each, owner)
        if is_same_cell(cell, old):
            return old
        if codec.has_converted and type(old) is bytes and old:
            unchanged = codec.encode(self.decode(old, path, False), path, self.check)[0]
            if is_same_cell(cell, unchanged):
                return old
        if headers and has_same_header(cell, old):
            return cell
        for header in headers:
            self.headers[header] = None
        return cell

    def claim(self, identity: int, owner: tuple[Callable[[Any], str], Any]) -> None:
        """Record that an object is in a row. An owner is a function and the argument that names the row."""
        first = self._owners.setdefault(identity, owner)
        if first is not owner:
            raise CodecError(
                f"one object is in both {first[0](first[1])} and {owner[0](owner[1])}, which are "
                "saved separately. Store a copy.deepcopy() of it, or keep it in one place and "
                "its key in the other"
            )

    def close(self) -> None:
        self._owners.clear()


def changed_by_query(what: str) -> ConfigError:
    """Return the error for a query that tries to change the state."""
    return ConfigError(f"a query {what}, but cannot change the state; make the method a command")
