"""`IndexKeeper`: updates the secondary indexes of a `Machine` during a command, and builds small ones.

A separate row, the *built flag*, says that an index is complete. The index's own rows cannot show that,
because an empty index has none.

While a sweep builds an index, the index holds exactly the records whose sort key is at most the sweep's
cursor. The application cannot read the index yet, and each command updates it once, when the command ends.
Clearing or assigning the source gives the records other sort keys, so the build then starts again.
"""

from collections.abc import Callable, Collection, Mapping
from functools import partial
from threading import get_ident
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from mosaik.errors import AdditionNotInForce
from mosaik.machines.machine.indexes.declaration import DeclaredIndex, text_of
from mosaik.machines.machine.indexes.entries import scan
from mosaik.machines.machine.indexes.stored_fields import StoredFields
from mosaik.machines.machine.indexes.tracker import Tracker
from mosaik.machines.machine.indexes.view import IndexView
from mosaik.machines.machine.rows.store import DEFINE, DROP, VALUE, Change, Rows
from mosaik.machines.machine.sweeps.store import (
    SWEEPS,
    SweepKind,
    find_sweep,
    own_key,
    sweep_changes,
)
from mosaik.machines.machine.views.access import Access
from mosaik.machines.machine.views.view import ContainerView, elements_of
from mosaik.machines.schema.model import Index
from mosaik.state_machine.values.table import set_key_type

#: Starts the name of the row that holds the definition with which an index was built.
_BUILT: Final = "@index "


class IndexScope(NamedTuple):
    """Tells a transaction which indexes exist, which machine version is in force, and what it may build.

    `may_build` names the unbuilt indexes that a transaction builds when the application reads them.
    `must_build` names those among them that it builds even if they are not read.
    """

    indexes: Mapping[str, DeclaredIndex]
    version: int
    may_build: Collection[str] = ()
    must_build: Collection[str] = ()


class IndexKeeper:
    """Keeps the indexes of a machine up to date during one transaction.

    `get` loads an attribute, and `loaded` has the attributes that the transaction has loaded so
    far.
    """

    __slots__ = (
        "_access",
        "_flags",
        "_get",
        "_is_final",
        "_loaded",
        "_scope",
        "_stored",
        "_trackers",
    )

    def __init__(
        self,
        scope: IndexScope,
        access: Access,
        get: Callable[[str], Any],
        loaded: Mapping[str, Any],
    ) -> None:
        self._scope = scope
        self._access = access
        self._get = get
        self._loaded = loaded
        self._trackers: dict[str, Tracker] = {}
        self._stored = StoredFields()
        self._flags: list[Change] = []
        self._is_final = access.is_query

    def adopt(self, name: str, value: Any) -> Any:
        """Wrap a freshly loaded attribute in an `IndexView` if it is an index. Return any other as it is."""
        if (index := self._scope.indexes.get(name)) is None:
            if not self._is_final and isinstance(value, ContainerView):
                self._note_fields(name, value)
            return value
        is_built = is_complete(index, self._access.rows)
        if not is_built:
            # Once a command has returned, only this class loads an index.
            has_returned = self._is_final and not self._access.is_query
            if has_returned or index.retired <= self._scope.version:
                return value
            if name not in self._scope.may_build:
                raise _not_readable(index, self._access.rows)
            source = self._get(index.definition.source)
            if self._access.is_query:
                set_key_type(scanned := scan(index, source), elements_of(value).key_type)
                return scanned
            self._flags.append(set_built_flag(index))
        if self._access.is_query:
            return value
        table = elements_of(value)
        self._trackers[name] = Tracker(index, table, self._stored, is_built=is_built)
        return IndexView(table, partial(self._refresh, index))

    def _note_fields(self, name: str, view: ContainerView) -> None:
        """Make a view report the records that it decodes, if it is the source of an index."""
        if indexes := [it for it in self._scope.indexes.values() if it.definition.source == name]:
            elements_of(view).on_decode = partial(self._stored.note, indexes)

    def _refresh(self, index: DeclaredIndex, is_final: bool = False) -> None:
        access = self._access
        if self._is_final or get_ident() != access.thread:
            return
        savepoint, access.savepoint = access.savepoint, None
        try:
            source = self._get(index.definition.source)
            self._trackers[index.name].update(source, is_final=is_final)
        finally:
            access.savepoint = savepoint

    def update(self, *, is_final: bool) -> None:
        """Update all indexes if `is_final`, or else only the unique ones. It may raise `DuplicateKey`."""
        if self._is_final:
            return
        for name, index in self._scope.indexes.items():
            if (is_final or index.definition.is_unique) and self._is_due(index):
                if name not in self._trackers:
                    self._get(name)  # `adopt` creates the tracker.
                self._refresh(index, is_final)
        self._is_final = is_final
        if is_final and SWEEPS in self._access.rows.heads:
            for index in self._scope.indexes.values():
                self._update_unfinished(index)

    def changes_builds(self) -> bool:
        """Return True if this transaction has completed the build of an index, or has started one again."""
        return bool(self._flags)

    def can_resume(self) -> bool:
        """Return False if an index may be under construction, which `resume` does not allow for."""
        return SWEEPS not in self._access.rows.heads

    def resume(self) -> None:
        """Prepare for the next command of a bulk import, whose commands share one transaction."""
        self._is_final = False
        self._stored.clear()
        for tracker in self._trackers.values():
            tracker.forget_records()

    def _update_unfinished(self, index: DeclaredIndex) -> None:
        name, rows = index.definition.source, self._access.rows
        is_retired = index.retired <= self._scope.version
        if name not in self._loaded or index.name in self._trackers or is_retired:
            return
        key, source = own_key(SweepKind.INDEX, index.name), self._loaded[name]
        if (sweep := find_sweep(rows, key)) is None or sweep.cursor is None:
            return
        if isinstance(source, ContainerView) and elements_of(source).origin == name:
            table = elements_of(self._get(index.name))
            tracker = Tracker(index, table, self._stored, is_built=True, cursor=sweep.cursor)
            tracker.update(source, is_final=True)
        else:
            again = replace(sweep, cursor=None, done=0, total=len(source))
            self._flags += [(DROP, index.name), *sweep_changes(rows, {key: again})]

    def _is_due(self, index: DeclaredIndex) -> bool:
        if index.retired <= self._scope.version:
            return False
        if index.name in self._trackers:
            return True
        if is_complete(index, self._access.rows):
            return index.definition.source in self._loaded
        return index.name in self._scope.must_build

    def finish(self) -> list[Change]:
        """Update all indexes a last time, and return the changes to the stored progress of index builds."""
        self.update(is_final=True)
        return self._flags.copy()

    def close(self) -> None:
        """Drop the references to the transaction, so that freeing it needs no garbage collection."""
        self._is_final = True
        del self._get, self._loaded


def _not_readable(index: DeclaredIndex, rows: Rows) -> AdditionNotInForce:
    if (sweep := find_sweep(rows, own_key(SweepKind.INDEX, index.name))) is None:
        return AdditionNotInForce.of(f"it reads the index {index.where}")
    return AdditionNotInForce(
        f"not applied: it reads the index {index.where}, which is being built ({sweep.done:,} of "
        f"{sweep.total:,} rows). Try again later; `mosaik status` shows the progress"
    )


def set_built_flag(index: DeclaredIndex) -> Change:
    """Return the row change that marks an index as completely built, and so makes it readable."""
    return DEFINE, _BUILT + index.name, VALUE, index.text


def is_complete(index: DeclaredIndex, rows: Rows) -> bool:
    """Return True if an index is completely built, and was built with its current definition."""
    return rows.heads.get(_BUILT + index.name) == (VALUE, index.text)


def is_built(name: str, definition: Index, rows: Rows) -> bool:
    """Return what `is_complete` does, for an index in a recorded schema."""
    return rows.heads.get(_BUILT + name) == (VALUE, text_of(definition))


def outdated_indexes(indexes: Mapping[str, DeclaredIndex], rows: Rows) -> set[str]:
    """Return the names of the indexes that were built under another definition."""
    built = (it for name, it in indexes.items() if _BUILT + name in rows.heads)
    return {it.name for it in built if not is_complete(it, rows)}


def drop_obsolete(indexes: Mapping[str, DeclaredIndex], rows: Rows) -> list[Change]:
    """Return the row changes that drop each built index which is no longer declared, or is outdated."""
    built = {name.removeprefix(_BUILT) for name in rows.heads if name.startswith(_BUILT)}
    kept = {name for name, it in indexes.items() if is_complete(it, rows)}
    return [(DROP, prefix + name) for name in sorted(built - kept) for prefix in ("", _BUILT)]
