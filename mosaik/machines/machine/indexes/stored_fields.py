"""`StoredFields`: remembers the indexed fields of the records that a command reads, as they were stored.

An index needs the earlier fields of a changed record to find its old entries. The command modifies the record
in place, so without these notes each index would have to decode the row again.
"""

from collections.abc import Iterable
from operator import is_
from typing import Any

from mosaik.machines.machine.indexes.declaration import DeclaredIndex
from mosaik.machines.machine.indexes.entries import Fields, fields_of
from mosaik.machines.machine.rows.collection import Cell


class StoredFields:
    """A cache of the indexed fields in the cells of encoded records, for one command.

    The fields depend only on the cell, so no write and no undo makes a note wrong.
    """

    __slots__ = ("_fields",)

    def __init__(self) -> None:
        #: By the name of an index, and a cell.
        self._fields: dict[tuple[str, Cell], Fields] = {}

    def note(self, indexes: Iterable[DeclaredIndex], cell: bytes, record: Any) -> None:
        """Note the fields that `indexes` cover. `record` was just decoded from `cell`, and is unmodified."""
        for index in indexes:
            try:  # noqa: SIM105 - `suppress` would double the time
                self._fields[index.name, cell] = fields_of(index, record)
            except AttributeError, TypeError:  # The index reports it, if it needs the record.
                pass

    def find(self, index: DeclaredIndex, cell: Cell) -> Fields | None:
        """Return the fields that `index` covers in a cell, or None if they were not noted."""
        return self._fields.get((index.name, cell))

    def are_unchanged(self, index: DeclaredIndex, cell: Cell, record: Any) -> bool:
        """Return True if the indexed fields of `record` hold the very objects that were noted for `cell`.

        Keys are immutable, so the record then has the same entries as the cell.
        """
        if (stored := self._fields.get((index.name, cell))) is None:
            return False
        try:
            fields = fields_of(index, record)
        except AttributeError, TypeError:
            return False
        return len(fields) == len(stored) and all(map(is_, fields, stored))  # noqa: B912 - a keyword is slow

    def clear(self) -> None:
        """Forget all notes."""
        self._fields.clear()
