"""`RowCheck`: verifies in the background that the rows of large attributes fit a new schema.

Theory of operation
-------------------
Whether a row fits depends on its bytes alone. So the leader first checks a fork of the rows, in slices
between commands. When it then puts the spec in force, it checks only the rows that have changed since that
fork.

The progress is not logged, so a new leader starts again. Logged progress would prove nothing: until the spec
is in force, a member with the old code may lead, and store an old value in a row that was already checked.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Any, Final

from mosaik.errors import CodecError
from mosaik.machines.machine.checks.difference import Difference
from mosaik.machines.machine.declarations.defaults import Defaults
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.evaluation.row_names import describe_row, earlier_type, misfit_error
from mosaik.machines.machine.evaluation.stale_rows import (
    StaleHeaders,
    layouts_in,
    unrecorded_fields,
)
from mosaik.machines.machine.evaluation.workspace import Workspace
from mosaik.machines.machine.indexes.declaration import DeclaredIndex
from mosaik.machines.machine.indexes.entries import by_sort_key, duplicate_error, entries_of
from mosaik.machines.machine.rows.collection import Cell
from mosaik.machines.machine.rows.store import DROP, Rows
from mosaik.machines.machine.sweeps.store import needs_slices
from mosaik.machines.machine.views.access import Access
from mosaik.machines.machine.views.elements import Elements
from mosaik.machines.schema.spec import contents_of, structure_of
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.state_machine.protocol.schema_change import RowDoesNotFit


def needs_row_check(definition: Definition, rows: Rows, old: MachineSpec, new: MachineSpec) -> bool:
    """Return True if the stored state needs a background check before the schema in `new` replaces `old`.

    That is so if the schema changes to this code's, and some attribute is too large to check at once.
    """
    return (
        old != new
        and any(needs_slices(rows, name) for name in definition.state.attributes)
        and structure_of(old) != structure_of(new)
        and definition.has_state_of(new)
    )


class RowCheck:
    """Checks in the background that the stored elements of large attributes fit the schema in `new`.

    `old` is the spec in force, and `defaults` are the default values under it.

    Attributes:
        total: The number of rows that `start` has to visit. `done` counts those visited so far.
    """

    def __init__(
        self, definition: Definition, defaults: Defaults, old: MachineSpec, new: MachineSpec
    ) -> None:
        self.specs: Final = old, new
        self._old, self._new = map(definition.row_schema, self.specs)
        self._drops = definition.drops(new.version)
        self._workspace = Workspace(definition.state, self._new, defaults, self._drops)
        # Compare with this code's schema, which includes the retired fields. The rows keep those fields until
        # a sweep deletes them.
        self._difference = Difference(
            self._old.stored, self._new.code, self._new.history.former_tags
        )
        self._checked = Rows()
        self._error: Exception | None = None
        self.done = self.total = 0

    def start(self, rows: Rows) -> Iterator[None]:
        """Return an iterator that checks one row per step, on a private copy of `rows`.

        Exhaust the iterator before calling `finish`.
        """
        rows = rows.fork()
        stale = self._stale_headers(rows)
        names = [name for name in self._large(rows) if self._is_concerned(name, rows, stale)]
        indexes = [*self._narrowed_indexes(rows)]
        sources = [each.definition.source for each in indexes]
        self.total = sum(rows.collections[name].count for name in names + sources)
        searches = [self._find_duplicate(rows, each) for each in indexes]
        return self._until_error(chain(*searches, self._check_fork(rows, names, stale)))

    def _until_error(self, steps: Iterator[None]) -> Iterator[None]:
        """Run the steps, and keep any error for `finish`, so that it fails the upgrade and not the leader."""
        try:
            yield from steps
        except Exception as error:  # noqa: BLE001 - decoding a row may run the application's code
            self._error = error

    def _narrowed_indexes(self, rows: Rows) -> Iterator[DeclaredIndex]:
        """Yield the unique indexes over large attributes whose definition the new schema changes.

        They must be searched for duplicates. Nothing is yielded if the version changes, because `migrate`
        then runs first.
        """
        old, new = self.specs
        for name, before in (
            self._old.stored.attributes.items() if new.version == old.version else ()
        ):
            if (index := self._workspace.indexes.get(name)) is None:
                continue
            after = index.definition
            if after.is_unique and after != before.index and needs_slices(rows, after.source):
                yield index

    def _find_duplicate(self, rows: Rows, index: DeclaredIndex) -> Iterator[None]:
        """Scan the source of a new unique index, one row per step, and raise `DuplicateKey` at a duplicate.

        The upgrade then fails, and the old index stays in place.
        """
        name, access, holders = index.definition.source, self._access(rows), dict[bytes, Any]()
        source = Elements(access, name, None, rows.collections[name], name)
        # The row check or the index build reports such a row.
        with suppress(CodecError, TypeError):
            for _, key, cell in source.rows.after(None):
                yield
                self.done += 1
                entries = entries_of(index, source.key(key), access.decode(cell, name, False))
                for sort_key, entry in by_sort_key(index, entries).items():
                    if sort_key in holders:
                        raise duplicate_error(index, holders[sort_key], entry)
                    holders[sort_key] = entry[1]

    def _check_fork(self, rows: Rows, names: list[str], stale: StaleHeaders) -> Iterator[None]:
        old, new = self.specs
        for name in names:
            can_stay = partial(self._can_stay, self._access(rows), stale, name)
            try:
                for row in rows.collections[name].after(None):
                    yield
                    if not can_stay(*row):
                        rows.apply([(DROP, name)])
                        break
                    self.done += 1
            except RowDoesNotFit:
                if new.version == old.version:
                    raise
                rows.apply([(DROP, name)])  # `migrate` may yet convert the row.
        rows.apply([(DROP, name) for name in rows.heads.keys() - names])
        self._checked = rows

    def finish(self, rows: Rows, check: Callable[[], None]) -> tuple[set[str], list[str]]:
        """Check the rows that have changed since `start`, and return two collections of attribute names.

        The first has the large attributes that need no rewrite. The second has those among them
        that may store retired fields, which a sweep must delete.

        Raise `RowDoesNotFit` if the new schema does not allow a row. `check` may raise to end the
        search.
        """
        if self._error is not None:
            raise self._error
        stale = self._stale_headers(rows)
        fitting = [name for name in self._large(rows) if self._fits(name, rows, stale, check)]
        attributes = self._new.stored.attributes.items()
        # An index holds only values from its source, so it fits if the source does.
        indexes = {name for name, it in attributes if it.index and it.index.source in fitting}
        with_records = [name for name in fitting if rows.collections[name].has_encoded_values]
        return {*fitting, *indexes}, with_records if stale.has_new_retirement else []

    def _fits(self, name: str, rows: Rows, stale: StaleHeaders, check: Callable[[], None]) -> bool:
        if not self._is_concerned(name, rows, stale):
            return True
        collection, access = rows.collections[name], self._access(rows)
        unchecked = collection.after(None)
        if self._checked.heads.get(name) == rows.heads[name]:
            unchecked = collection.changed_since(self._checked.collections[name])
        for row in unchecked:
            check()
            if not self._can_stay(access, stale, name, *row):
                return False
        return True

    def _access(self, rows: Rows) -> Access:
        return Access(rows, self._workspace.codec, lambda: None, is_query=False)

    def _stale_headers(self, rows: Rows) -> StaleHeaders:
        layouts = layouts_in(rows, self._workspace.classes)
        old, unrecorded = self.specs[0], unrecorded_fields(self._new)
        is_exact = contents_of(old).schema is not None
        return StaleHeaders(self._old, layouts, self._drops, unrecorded, is_exact=is_exact)

    def _large(self, rows: Rows) -> Iterator[str]:
        """Yield the names of the large attributes that are checked in the background.

        Indexes are left out. So is an attribute whose container itself does not fit the new schema, because
        `Transition` must convert or refuse it.
        """
        header_of = self._access(rows).header
        for name, attribute in self._new.stored.attributes.items():
            if attribute.index is None and needs_slices(rows, name):
                head = rows.heads[name]
                if not self._difference.find(name, head, None, header_of):
                    yield name

    def _is_concerned(self, name: str, rows: Rows, stale: StaleHeaders) -> bool:
        has_stale_keys = stale.has_new_retirement and rows.collections[name].has_encoded_keys
        is_narrower = self._difference.concerns(name, rows)
        return is_narrower or has_stale_keys or stale.may_be_urgent

    def _can_stay(
        self, access: Access, stale: StaleHeaders, name: str, sort_key: Any, key: Cell, cell: Cell
    ) -> bool:
        """Return True if a row can stay as it is stored, or False if it must be rewritten for the new schema.

        Raise `RowDoesNotFit` if the new schema does not allow its value.
        """
        where, head = self._workspace.attributes[name].where, access.rows.heads[name]
        if is_urgent := bool(stale.all) and stale.is_urgent(key, cell):
            try:
                cell = access.encode(access.decode(cell, where, shared=False), where)
            except CodecError as error:
                row = describe_row(access, name, where, sort_key)
                raise misfit_error(row, "holds a value or an earlier default") from error
        if misfit := self._difference.find(name, head, (key, cell), access.header):
            row = describe_row(access, name, where, sort_key)
            earlier = earlier_type(name, self._old.stored, self._new.code)
            raise misfit_error(row, f"holds {misfit.text}", earlier)
        return not is_urgent
