"""`MisfitSearch`: finds a stored value that a given release cannot read, from that release's schema alone."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from mosaik.machines.machine.cells import find_header
from mosaik.machines.machine.checks.difference import Difference
from mosaik.machines.machine.declarations.row_schema import RowSchema
from mosaik.machines.machine.rows.collection import Row
from mosaik.machines.machine.rows.store import Rows
from mosaik.replica.apply.versions.code import FoundMisfit


class MisfitSearch:
    """Searches the state for a value that the log's schema allows, but that a given release cannot read.

    It implements `RowSearch`. The two schemas are ``schema.stored`` and ``schema.code``.

    Args:
        machine: The name of the machine's class.
        applied: Returns the applied rows.
        name_row: Names a row, given the rows, the attribute's name and label, and the row's sort key.
        judge_calls: If given, yields for each call in a timer or task why the code refuses it, or
            "".
    """

    def __init__(
        self,
        machine: str,
        schema: RowSchema,
        applied: Callable[[], Rows],
        name_row: Callable[[Rows, str, str, Any], str],
        judge_calls: Callable[[Rows], Iterator[str]] | None,
    ) -> None:
        self._judge_calls: Final = judge_calls
        self._machine: Final = machine
        self._schema: Final = schema
        self._applied: Final = applied
        self._name_row: Final = name_row
        self._difference: Final = Difference(schema.stored, schema.code, schema.history.former_tags)
        #: The last fork in which all rows fit, and the attribute and sort key of the last misfit.
        self._fitting = Rows()
        self._suspect: tuple[str, Any] | None = None
        self.found: FoundMisfit | None = None

    def steps(self) -> Iterator[None]:
        return self._search(self._applied().fork())

    def _search(self, rows: Rows) -> Iterator[None]:
        for name, sort_key, row in self._candidates(rows):
            yield
            if text := self._judge(rows, name, row):
                where = f"{self._machine}.{self._schema.stored.attributes[name].label or name}"
                named = self._name_row(rows, name, where, sort_key)
                advice = "which this code does not allow. Change such rows with a command first"
                self.found = FoundMisfit(f"{named} holds {text}, {advice}", f"{where} holds {text}")
                self._fitting, self._suspect = Rows(), (name, sort_key)
                return
        self.found, self._fitting, self._suspect = None, rows, None
        for refusal in self._judge_calls(rows) if self._judge_calls else ():
            yield
            if refusal:
                self.found = FoundMisfit(refusal, "a timer or task holds a removed value")
                return

    def _judge(self, rows: Rows, name: str, row: Row | None) -> str:
        if name not in self._schema.code.attributes:
            return "data of an undeclared attribute"
        misfit = self._difference.find(name, rows.heads[name], row, partial(find_header, rows))
        return misfit.text if misfit else ""

    def _candidates(self, rows: Rows) -> Iterator[tuple[str, Any, Row | None]]:
        """Yield the attribute name, position and (key, value) of each stored element that must be checked.

        The element that failed the previous search comes first.
        """
        if self._suspect is not None:
            name, sort_key = self._suspect
            collection = rows.collections.get(name)
            # The attribute may have become another kind of container, whose sort keys do not compare.
            if collection and collection.count and type(collection.end(0)) is type(sort_key):
                yield from [(name, sort_key, row)] if (row := collection.get(sort_key)) else []
        for name, attribute in self._schema.stored.attributes.items():
            if attribute.index is not None or name not in rows.heads:
                continue
            if name in self._schema.code.attributes and not self._difference.concerns(name, rows):
                continue
            yield name, None, None
            if (collection := rows.collections.get(name)) is None:
                continue
            unchecked = collection.after(None)
            if self._fitting.heads.get(name) == rows.heads[name]:
                unchecked = collection.changed_since(self._fitting.collections[name])
            for sort_key, key, cell in unchecked:
                yield name, sort_key, (key, cell)
