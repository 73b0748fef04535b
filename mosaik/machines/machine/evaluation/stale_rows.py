"""Find the rows that must be rewritten for a new schema, without decoding them.

Each encoded object refers to a `Header`. The classes and fields in the headers tell which rows are concerned.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, Final

from mosaik.machines.machine.cells import HEADERS
from mosaik.machines.machine.declarations.row_schema import RowSchema
from mosaik.machines.machine.rows.collection import Cell
from mosaik.machines.machine.rows.store import Rows
from mosaik.state_machine.values.classes import Classes, Layout
from mosaik.state_machine.values.shapes import EXTRA, UnsupportedValue


def layouts_in(rows: Rows, classes: Classes) -> Iterator[tuple[bytes, Layout]]:
    """Yield the id of each stored `Header`, and the `Layout` for decoding its objects.

    Headers that `classes` cannot read are skipped.
    """
    collections = rows.collections
    for names, _, headers in collections[HEADERS].scan() if HEADERS in collections else ():
        for name, header in zip(names, headers, strict=True):
            # A header stays in the rows after its class is removed.
            with suppress(UnsupportedValue):
                yield name, classes.layout(header)


def names_any(cell: Cell, texts: Iterable[bytes]) -> bool:
    """Return True if an encoded value contains one of `texts`, such as a field name or a class's id."""
    return type(cell) is bytes and any(map(cell.__contains__, texts))


def unrecorded_fields(new: RowSchema) -> set[tuple[Any, str]]:
    """Return the (class, field name) pairs that the new schema has, but for which it records no default."""
    return {
        each.key
        for each in new.fields()
        if each.is_in_force and each.field.stored_name not in new.defaults.fields.get(each.tag, ())
    }


class StaleHeaders:
    """Finds each stored `Header` whose objects must be rewritten for a new schema.

    A row is stale if it stores a retired field, or omits a field for which the next schema records
    no default.

    `is_exact` promises that no row has a field which the schema `old` lacks.

    Attributes:
        all: The ids of the stale headers, and of the headers with a field that this code lacks.
        has_new_retirement: Whether a stale header has a retired field that the schema `old` still stores.
    """

    def __init__(
        self,
        old: RowSchema,
        layouts: Iterable[tuple[bytes, Layout]],
        drops: int,
        unrecorded: set[tuple[Any, str]],
        *,
        is_exact: bool = False,
    ) -> None:
        retired = {
            each.key: each.field.stored_name
            for each in old.with_stored(0, old.code).fields()
            if each.field.retired <= drops
        }
        in_force = retired.keys() & {each.key for each in old.fields() if each.is_in_force}
        self.all: Final[list[bytes]] = []
        self.has_new_retirement = False
        self._urgent: list[bytes] = []
        self._with_extra: list[bytes] = []
        self._extra_names = [retired[key].encode() for key in in_force]
        for name, layout in layouts:
            cls = layout.shape.cls
            lacking = {(cls, it.name) for it in layout.added if it.name not in layout.skipped}
            declared = {key for key in retired.keys() - lacking if key[0] is cls}
            # Before a field was declared, it may have been stored as an attribute or an extra field.
            undeclared = {field for _, field in in_force & lacking}
            may_lose_field = bool(layout.removed) and not is_exact
            if may_lose_field or lacking & unrecorded or not undeclared.isdisjoint(layout.names):
                self._urgent.append(name)
            elif undeclared and EXTRA in layout.names:
                self._with_extra.append(name)
            elif not (declared or layout.removed):
                continue
            self.all.append(name)
            self.has_new_retirement |= not declared.isdisjoint(in_force)

    @property
    def may_be_urgent(self) -> bool:
        """True if some stored value may have to be rewritten before the schema changes; see `is_urgent`.

        This ignores keys. An outdated key must always be rewritten first.
        """
        return bool(self._urgent or self._with_extra)

    def is_urgent(self, key: Cell, cell: Cell) -> bool:
        """Return True if the new schema would misread a stored key or value, which must be rewritten first.

        Any other outdated value can be rewritten in the background after the schema has changed.
        """
        has_extra = names_any(cell, self._with_extra) and names_any(cell, self._extra_names)
        return has_extra or names_any(cell, self._urgent) or names_any(key, self.all)
