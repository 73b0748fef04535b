"""`Attributes`: rows as the application's attributes, as far as the log describes those.

An attribute that has its default has no rows, and the log records only a fingerprint of that default. So
the usual defaults are recognized by their fingerprints, and any other is `NoValue.DEFAULT`.
"""

import json
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any, Final

from mosaik.errors import CodecError, ConfigError
from mosaik.machines.declarations.state import fingerprint_of
from mosaik.machines.rows.collection import Cell, split_key
from mosaik.machines.rows.store import Rows
from mosaik.machines.values.cells import CellCodec, find_header
from mosaik.machines.values.classes import Classes
from mosaik.primitives.machine_record import ROW_SCHEMA, MachineRecord
from mosaik.state.values import NoValue, StandIns

_fingerprint: Final = partial(fingerprint_of, where="", classes=Classes(()))
_ATOMS: Final = {_fingerprint(each): each for each in (None, False, True, 0, 1, -1, 0.0, "", b"")}
#: A fingerprint names no class, so the recorded type must tell which container is empty.
_EMPTY: Final = {
    *map(_fingerprint, ((), deque[Any](), defaultdict[Any, Any](), defaultdict[Any, int](int)))
}
_IN_ONE_ROW: Final[dict[str, Any]] = {"list": list, "tuple": tuple, "frozenset": frozenset}
_IN_ROWS: Final = {"dict", "OrderedDict", "defaultdict", "Counter", "Table", "set", "deque"}


def unknown_attribute(name: object, known: Iterable[str]) -> ConfigError:
    """Return the error for an attribute that the machine lacks."""
    listed = ", ".join(sorted(known)) or "none"
    return ConfigError(f"the machine has no attribute {name!r:.100}; it has {listed}")


class Attributes:
    """Decodes `rows` while one record is in force."""

    def __init__(self, rows: Rows, record: MachineRecord) -> None:
        self.rows: Final = rows
        self.types: Final = dict(record.types)
        self._defaults = dict(record.defaults)
        self._codec = CellCodec(StandIns(record))
        self._header = partial(find_header, rows)

    def names(self) -> list[str]:
        recorded = self.types.get(ROW_SCHEMA)
        declared = json.loads(recorded) if recorded else self._defaults
        return sorted(filter(str.isidentifier, {*declared, *self.rows.heads}))

    def whole(self, name: str) -> Any:
        """Return the value of an attribute that is one row, and `NoValue.ABSENT` for any other."""
        if name in self.rows.collections:
            return NoValue.ABSENT
        if name in self.rows.heads:
            return self.decode(self.rows.value(name))
        if name not in self.names():
            return NoValue.ABSENT
        default, kind = self._defaults.get(name, ""), self.types.get(name, "")
        if default in _EMPTY and kind in _IN_ROWS:
            return NoValue.ABSENT
        if default in _EMPTY and kind in _IN_ONE_ROW:
            return _IN_ONE_ROW[kind]()
        return _ATOMS.get(default, NoValue.DEFAULT)

    def elements(
        self, name: str, places: Iterable[Any] | None = None
    ) -> Iterator[tuple[Any, Cell, Cell]]:
        """Yield the rows of a container, or those at some places, as an id and two cells.

        The id of an element stays the same when other elements change. A deque's keys are positions.
        """
        collection = self.rows.collections.get(name)
        if collection is None or not collection.count:
            return
        if places is None:
            rows = (row for columns in collection.scan() for row in zip(*columns, strict=True))
        else:
            rows = ((place, *row) for place in places if (row := collection.get(place)))
        first = collection.end(0)
        for place, key, value in rows:
            if collection.is_indexed:
                identity, exact = split_key(key) if type(key) is bytes else (key, key)
                yield identity, exact, value
            else:
                yield place, place - first if type(place) is int else key, value

    def decode(self, cell: Cell) -> Any:
        if type(cell) is not bytes:
            return cell
        try:
            return self._codec.decode(cell, self._header)
        except (LookupError, TypeError, ValueError) as error:
            raise CodecError(
                f"a row cannot be read: {error}; use the members' version of mosaik"
            ) from error
