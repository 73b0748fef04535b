"""`CheckedElements`: access to a container that may store values which this code's types no longer allow."""

from collections.abc import Callable, Iterator
from typing import Any

from mosaik.machines.machine.rows.collection import Cell, Collection, Columns, Row
from mosaik.machines.machine.views.access import UNSAVED
from mosaik.machines.machine.views.elements import KEYS, VALUES, Elements


class CheckedElements(Elements):
    """A container's stored elements, each checked against this code's types before the application sees it.

    `require_fit` raises for a (key, value) pair that does not fit. Only the half that is being read is
    passed, and the other half is `UNSAVED`. So a command can still replace or delete an element that does not
    fit.
    """

    __slots__ = ("require_fit",)

    require_fit: Callable[[Row], None]

    def key(self, cell: Cell) -> Any:
        self.require_fit((cell, UNSAVED))
        return super().key(cell)

    def value(self, sort_key: Any, cell: Cell) -> Any:
        if sort_key not in self._objects:
            self.require_fit((UNSAVED, cell))
        return super().value(sort_key, cell)

    def _with_rows(self, rows: Collection) -> Elements:
        copy = CheckedElements(self.access, self.where, self.empty, rows, None)
        copy.require_fit = self.require_fit
        return copy

    def _read(
        self, what: int, leaves: Iterator[Columns], on_resize: str, resizes: int
    ) -> Iterator[Iterator[Any]]:
        """Iterate element by element, because the base class's decoding of blocks would skip the check."""
        for sort_keys, cells, stored in leaves:
            self.access.check()
            keys, values = map(self.key, cells), map(self.value, sort_keys, stored, strict=False)
            yield (
                keys
                if what == KEYS
                else values
                if what == VALUES
                else zip(keys, values, strict=False)
            )
            if self.resizes != resizes:
                raise RuntimeError(on_resize)
