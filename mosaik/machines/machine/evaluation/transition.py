"""`Transition`: rewrites a machine's `Rows` for a new schema, or finds a value that does not fit.

Theory of operation
-------------------
The leader runs it on a fork of the rows, after any `migrate`. Its changes and the next spec take effect
together. The transition changes how values are stored, but not the values themselves:

1. A default that the next spec does not carry over is written out wherever the rows leave it out.
2. Retired attributes and fields are deleted.
3. A dict or deque gets the options that its attribute now declares.
4. A text or a dict is converted where its type has become a `StrEnum` or a `Table`, also before `migrate`.
5. A dict or set becomes one row if its keys have been widened to a type that needs that.

If the next schema does not allow a stored value, the transition raises `RowDoesNotFit`, and nothing takes
effect.

Commands wait meanwhile, so large attributes are left to a `RowCheck` before, and to a sweep afterwards.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from contextlib import closing, suppress
from copy import copy
from typing import Any

from mosaik.encoding.records import retired_of
from mosaik.errors import CodecError
from mosaik.machines.machine.cells import intern_headers
from mosaik.machines.machine.checks.difference import Difference
from mosaik.machines.machine.declarations.defaults import Defaults
from mosaik.machines.machine.declarations.row_schema import RowSchema
from mosaik.machines.machine.declarations.state import DeclaredState
from mosaik.machines.machine.evaluation.conversion import Converter
from mosaik.machines.machine.evaluation.row_check import RowCheck
from mosaik.machines.machine.evaluation.row_names import describe_row, earlier_type, misfit_error
from mosaik.machines.machine.evaluation.stale_rows import (
    StaleHeaders,
    layouts_in,
    names_any,
    unrecorded_fields,
)
from mosaik.machines.machine.evaluation.transaction import Transaction
from mosaik.machines.machine.evaluation.workspace import Workspace, emptied
from mosaik.machines.machine.rows.collection import Cell, Row, join_key, split_key
from mosaik.machines.machine.rows.store import DEFINE, DROP, PUT, SORTED, VALUE, Change, Rows
from mosaik.machines.machine.sweeps.planning import end_index_sweeps
from mosaik.machines.machine.views.access import Access
from mosaik.machines.machine.views.view import real
from mosaik.machines.schema.conversions import converted_attributes, new_tables
from mosaik.state_machine.protocol.schema_change import RowDoesNotFit
from mosaik.state_machine.values.table import Table


class Transition:
    """Rewrites `rows` from the schema `old` to a new schema.

    `add` is called with each list of row changes, and must apply and log them.
    """

    def __init__(
        self,
        state: DeclaredState,
        old: RowSchema,
        defaults: Defaults,
        rows: Rows,
        add: Callable[[list[Change]], None],
        check: Callable[[], None],
    ) -> None:
        self._state = state
        self._old = old
        self._defaults = defaults
        self._rows = rows
        self._add = add
        self._check = check
        self._workspace = Workspace(state, old, defaults)

    def finish(self, new: RowSchema, drops: int, row_check: RowCheck | None) -> list[str]:
        """Finish making the rows fit the schema `new`, or raise `RowDoesNotFit`.

        Return the large attributes whose retired fields a background sweep must still delete.
        """
        old, former = self._old, new.history.former_tags
        self._workspace = Workspace(self._state, new, self._defaults, drops)
        for name in replaced_defaults(old, self._defaults) & new.stored.attributes.keys():
            self._write_default(name)
        self._convert_containers(new)
        self._drop_attributes(drops)
        converted = self.convert(new)
        done, to_sweep = (
            row_check.finish(self._rows, self._check) if row_check else (set[str](), [])
        )
        # The row check accepts unconverted values, so check these attributes again.
        done -= converted
        # A value is rewritten through this code's classes, so it must fit those first.
        readable = Difference(old.stored, new.code, former)
        stale = self._stale_headers(drops, unrecorded_fields(new))
        self._rewrite(self._state.attributes.keys() - done, stale, readable)
        difference = Difference(old.stored, new.stored, former, is_exact=True)
        for name in new.stored.attributes:
            if name not in done:
                self._require_fit(name, difference)
        return to_sweep

    def convert(self, new: RowSchema) -> set[str]:
        """Convert the stored values to the new schema's types, and return the attributes concerned."""
        old = self._old
        names = converted_attributes(old.stored, new.stored)
        converter = Converter(new.stored, new.tags)
        readable = Difference(old.stored, new.code, new.history.former_tags)
        for name in sorted(names):
            if name in self._defaults.attributes:
                self._write_default(name)
            if name in self._rows.heads:
                access = self._access()
                changes = list(self._converted(name, converter, readable, access))
                self._add(changes + intern_headers(self._rows, access.headers))
        for name in sorted(new_tables(old.stored, new.stored) & self._rows.heads.keys()):
            if readable.find_in_rows(name, self._rows, self._check) is None:
                self._sort(name)
        for name in sorted(self._rows.collections.keys() & new.stored.attributes.keys()):
            before, after = (it.stored.attributes.get(name) for it in (old, new))
            if before and after and before.type != after.type:
                self._join(name, readable)
        return names

    def _converted(
        self, name: str, converter: Converter, readable: Difference, access: Access
    ) -> Iterator[Change]:
        head = kind, cell = self._rows.heads[name]
        cells: Iterable[tuple[Change, Row | None]] = [((DEFINE, name, kind, cell), None)]
        if kind != VALUE:
            rows = self._rows.collections[name].after(None)
            cells = (((PUT, name, sort_key, key, it), (key, it)) for sort_key, key, it in rows)
        for change, row in cells:
            self._check()
            if readable.find(name, head, row, access.header) is None:
                # `_require_fit` later reports a row that stays unconverted.
                with suppress(CodecError):
                    if (converted := converter.change(change, kind, access)) != change:
                        yield converted

    def _sort(self, name: str) -> None:
        """Rewrite a dict attribute as a `Table`, which is sorted by key.

        Do nothing if a key cannot be sorted, or if two keys would become the same key of the table.
        """
        if self._rows.heads[name][0] == SORTED:
            return
        with closing(Transaction(self._workspace, self._access())) as transaction:
            if not issubclass((mapping := transaction.get(name)).__class__, Mapping):
                return
            try:
                transaction.set(name, Table(mapping.items()))
            except TypeError:
                return
            if len(transaction.get(name)) < len(mapping):
                return
            changes = transaction.changes()
        # An index under construction tracks its progress by the source's sort keys, which have changed. So
        # its build starts again.
        indexes = self._workspace.indexes.items()
        others = {each: it for each, it in indexes if it.definition.source != name}
        self._add(changes + end_index_sweeps(self._rows, others))

    def _join(self, name: str, readable: Difference) -> None:
        """Rewrite a dict or set as one stored value, if its new key type has no sort order in storage.

        Storing it element by element needs that order.
        """
        attribute = self._state.attributes[name]
        if not attribute.has_unsortable_keys:
            return
        if readable.find_in_rows(name, self._rows, self._check) is None:
            with closing(Transaction(self._workspace, self._access())) as transaction:
                transaction.set(name, real(transaction.get(name)))
                changes = transaction.changes()
            self._add(changes)

    def retire(self, workspace: Workspace, version: int) -> None:
        """Delete the attributes and fields that are marked `Retired(version)`, before the next migration."""
        self._workspace = workspace
        self._drop_attributes(version)
        self._rewrite(self._state.attributes.keys(), self._stale_headers(version, set()), None)

    def _access(self) -> Access:
        return Access(self._rows, self._workspace.codec, self._check, is_query=False)

    def _write_default(self, name: str) -> None:
        if name in self._rows.heads:
            return
        if name not in self._defaults.attributes:
            raise self._misfit(name, None, "has its earlier default")
        with closing(Transaction(self._workspace, self._access())) as transaction:
            changes = transaction.default_rows(name)
        self._add(changes)

    def _drop_attributes(self, drops: int) -> None:
        for name in sorted(name for name in self._rows.heads if not name.startswith("@")):
            if (attribute := self._state.attributes.get(name)) is None:
                raise RowDoesNotFit(describe_undeclared(name))
            if retired_of(attribute.of) <= drops:
                self._add([(DROP, name)])

    def _convert_containers(self, new: RowSchema) -> None:
        edited = edited_containers(self._old)
        for name, attribute in new.stored.attributes.items():
            options = attribute.options
            if name in self._rows.heads and options and (name in edited or options.factory):
                self._convert(name, new, is_edited=name in edited)

    def _convert(self, name: str, new: RowSchema, *, is_edited: bool) -> None:
        access, attribute = self._access(), self._state.attributes[name]
        (kind, head), collection = self._rows.heads[name], self._rows.collections.get(name)
        stored, converted = access.decode(head, attribute.where, False), emptied(attribute.default)
        factory = getattr(stored, "default_factory", None)
        # `migrate` may have moved the container here from an attribute that it retires.
        owners = {each for each, it in self._state.factories.items() if it is factory}
        is_orphan = bool(factory and owners) and owners.isdisjoint(new.stored.attributes)
        family = deque if converted.__class__ is deque else dict
        if not ((is_edited or is_orphan) and issubclass(stored.__class__, family)):
            return
        count = len(stored) if collection is None else collection.count
        if (maxlen := getattr(converted, "maxlen", None)) is not None and count > maxlen:
            raise self._misfit(name, None, f"has {count:,} items")
        head = access.encode(_filled(converted, stored), attribute.where)
        # `DEFINE` removes the rows, so they are put again.
        changes: list[Change] = [(DEFINE, name, kind, head)]
        for columns in () if collection is None else collection.scan():
            self._check()
            changes += [(PUT, name, *row) for row in zip(*columns, strict=True)]
        self._add(changes + intern_headers(self._rows, access.headers))

    def _stale_headers(self, drops: int, unrecorded: set[tuple[Any, str]]) -> list[bytes]:
        layouts = layouts_in(self._rows, self._workspace.classes)
        return StaleHeaders(self._old, layouts, drops, unrecorded).all

    def _rewrite(self, names: Set[str], stale: list[bytes], readable: Difference | None) -> None:
        for name in sorted(names & self._rows.heads.keys()) if stale else ():
            access = self._access()
            changes = list(self._rewritten(name, stale, access))
            if changes and readable is not None:
                self._require_fit(name, readable)
            self._add(changes + intern_headers(self._rows, access.headers))

    def _rewritten(self, name: str, stale: list[bytes], access: Access) -> Iterator[Change]:
        where, (kind, head) = self._state.attributes[name].where, self._rows.heads[name]

        def is_stale(cell: Cell) -> bool:
            return names_any(cell, stale)

        def rewritten(cell: Cell, sort_key: Any) -> Cell:
            try:
                return access.encode(access.decode(cell, where, shared=False), where)
            except CodecError as error:
                raise self._misfit(name, sort_key, "holds a value or an earlier default") from error

        if kind == VALUE:
            yield from [(DEFINE, name, VALUE, rewritten(head, None))] if is_stale(head) else []
            return
        collection = self._rows.collections[name]
        for columns in collection.scan():
            self._check()
            for sort_key, key, cell in zip(*columns, strict=True):
                new_key: Cell = key
                if is_stale(key) and collection.is_indexed:
                    identity, exact = split_key(key)
                    new_key = join_key((identity, rewritten(exact, sort_key)))
                elif is_stale(key):
                    new_key = rewritten(key, sort_key)
                if new_key is not key or is_stale(cell):
                    yield PUT, name, sort_key, new_key, rewritten(cell, sort_key)

    def _require_fit(self, name: str, difference: Difference) -> None:
        if (found := difference.find_in_rows(name, self._rows, self._check)) is not None:
            misfit, sort_key = found
            raise self._misfit(name, sort_key, f"holds {misfit.text}")

    def _misfit(self, name: str, sort_key: Any, fault: str) -> RowDoesNotFit:
        where = self._state.attributes[name].where
        earlier = earlier_type(name, self._old.stored, self._old.code)
        return misfit_error(describe_row(self._access(), name, where, sort_key), fault, earlier)


def edited_containers(schema: RowSchema) -> set[str]:
    """Return the attributes whose kind of dict, factory or `maxlen` differs between this code and the log."""
    stored = schema.stored.attributes
    return {
        name
        for name, each in schema.code.attributes.items()
        if each.options and name in stored and each.options != stored[name].options
    }


def replaced_defaults(schema: RowSchema, defaults: Defaults) -> set[str]:
    """Return the attributes whose default in the log cannot be kept, because this code changes their type."""
    edited = edited_containers(schema) | converted_attributes(schema.stored, schema.code)
    return {name for name in schema.defaults.attributes if name in edited or name in defaults.unfit}


def describe_undeclared(name: str, prefix: str = "") -> str:
    """Return the error message for an attribute that has stored data, but that this code does not declare."""
    return (
        f"the attribute {prefix}{name} has data, but is not declared. To delete that, keep it for a "
        f"release as `{name}: Annotated[TYPE, Retired()] = DEFAULT`. If this is older code, deploy the newer"
    )


def _filled(empty: Any, items: Any) -> Any:
    filled = copy(empty)
    if filled.__class__ is deque:
        filled.extend(items)
    else:
        filled.update(dict(items))
    return filled
