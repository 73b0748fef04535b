"""Views of a container whose type this code has changed, while the rows still have the old type."""

from collections.abc import Callable, Iterator
from typing import Any

from mosaik.machines.machine.rows.collection import Cell, Collection
from mosaik.machines.machine.rows.store import PUT, Change
from mosaik.machines.machine.views.access import UNSAVED
from mosaik.machines.machine.views.checked import CheckedElements
from mosaik.machines.machine.views.elements import ITEMS, KEYS, Elements
from mosaik.machines.machine.views.mappings import DictView
from mosaik.state_machine.values.table import Table, may_delete, set_key_type


class ConvertedElements(CheckedElements):
    """A container's stored elements, converted to this code's key and value types as they are read."""

    __slots__ = ("convert_key", "convert_value")

    convert_key: Callable[[Cell], Cell]
    convert_value: Callable[[Cell], Cell]

    def key(self, cell: Cell) -> Any:
        self.require_fit((cell, UNSAVED))
        return Elements.key(self, self.convert_key(cell))

    def value(self, sort_key: Any, cell: Cell) -> Any:
        if sort_key in self._objects:
            return Elements.value(self, sort_key, UNSAVED)
        self.require_fit((UNSAVED, cell))
        return Elements.value(self, sort_key, self.convert_value(cell))

    def _with_rows(self, rows: Collection) -> Elements:
        copy = ConvertedElements(self.access, self.where, self.empty, rows, None)
        copy.require_fit = self.require_fit
        copy.convert_key, copy.convert_value = self.convert_key, self.convert_value
        return copy

    def save(self, name: str) -> list[Change]:
        return [change for change in super().save(name) if not self._was_only_read(change)]

    def _was_only_read(self, change: Change) -> bool:
        if change[0] != PUT or self.origin is None or change[2] in self._before:
            return False
        return bool(change[4] == self.convert_value(self.row(change[2])[1]))


class UnsortedTableView(DictView):
    """Acts as a `Table`, a mapping sorted by key, for an attribute that is still stored as a dict.

    Each loop, range and count sorts all keys.
    """

    __slots__ = ()
    stands_for = Table

    @property  # type: ignore[misc]
    def __class__(self) -> Any:  # pyright: ignore[reportIncompatibleMethodOverride]
        return Table

    def _keys(self) -> Table[Any, None]:
        keys = Table((key, None) for key in super()._iterate(KEYS, False))
        set_key_type(keys, self._elements.key_type)
        return keys

    def _find(self, key: Any) -> Any:
        sort_key, key_type = super()._find(key), self._elements.key_type
        return (
            sort_key
            if sort_key is not None or key_type is None
            else super()._find(key_type.bound(key))
        )

    def _add(self, key: Any, value: Any) -> None:
        key_type = self._elements.key_type
        super()._add(key if key_type is None else key_type.key(key), value)

    def range(self, **conditions: Any) -> Iterator[tuple[Any, Any]]:
        return ((key, self[key]) for key, _ in self._keys().range(**conditions) if key in self)

    def count(self, **conditions: Any) -> int:
        return self._keys().count(**conditions)

    def delete_range(self, **conditions: Any) -> int:
        if "offset" in conditions:  # `range` would accept it.
            raise TypeError("Table.delete_range() got an unexpected keyword argument 'offset'")
        if not may_delete(self, conditions):
            return 0
        keys = [key for key, _ in self._keys().range(**conditions)]
        for key in keys:
            del self[key]
        return len(keys)

    def _iterate(self, what: int, reverse: bool) -> Iterator[Any]:
        keys = (key for key, _ in self._keys().range(reverse=reverse) if key in self)
        if what == KEYS:
            return keys
        return ((key, self[key]) if what == ITEMS else self[key] for key in keys)

    def popitem(self) -> tuple[Any, Any]:
        key, _ = self._keys().popitem()
        return key, self.pop(key)

    def copy(self) -> Any:
        table = Table(self.range())
        set_key_type(table, self._elements.key_type)
        return table
