"""`PlainIndex`: an index of a machine in no group, whose records are ordinary Python objects.

Nothing reports a change to such an object, and a test may make one through any reference. So each use of the
index reads the key and the indexed fields of every record. Those are immutable, so it is enough to compare
them by identity with the ones that were read last time. Only a record that differs gets new entries.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import compress, count
from operator import is_not
from typing import Any, Final

from mosaik.machines.machine.indexes.declaration import DeclaredIndex
from mosaik.machines.machine.indexes.entries import IndexEntry, by_sort_key, entries_of, scan
from mosaik.machines.machine.indexes.view import write_refusal
from mosaik.machines.machine.views.read_only import read_only_copy
from mosaik.state_machine.values.keys import stored_key
from mosaik.state_machine.values.table import Table, columns_of, set_pairs


@dataclass(slots=True)
class _Reading:
    """What one use of an index has found. The next use replaces it as a whole, so an error leaves it valid.

    Attributes:
        columns: The records' keys, and then each indexed field. While held, their ids are not reused.
        sort_keys: The sort keys of each record's entries.
        entries: All entries, by their sort keys.
        table: The entries as a read-only `Table`, once they have been read.
    """

    columns: list[list[Any]]
    sort_keys: list[tuple[bytes, ...]]
    entries: dict[bytes, IndexEntry]
    table: Table[Any, Any] | None = None


class PlainIndex:
    """Gives the results and the errors of `scan`. The argument `get` returns an attribute of the machine."""

    def __init__(self, index: DeclaredIndex) -> None:
        self._index: Final = index
        self._last = _Reading([[] for _ in range(1 + len(index.getters))], [], {})

    def check(self, get: Callable[[str], Any]) -> None:
        """Raise `DuplicateKey` for a duplicate, and `TypeError` for a field that cannot be a key."""
        if self._refresh(source := get(self._index.definition.source)) is None:
            scan(self._index, source)

    def read(self, get: Callable[[str], Any]) -> Table[Any, Any]:
        """Return the index as a read-only table that later changes do not affect, or raise like `check`."""
        if (reading := self._refresh(source := get(self._index.definition.source))) is None:
            return self._read_only(scan(self._index, source))
        if reading.table is None:
            set_pairs(table := self._read_only(Table()), reading.entries, self._index.order)
            reading.table = table
        return reading.table

    def _read_only(self, table: Table[Any, Any]) -> Table[Any, Any]:
        copy: Table[Any, Any] = read_only_copy(table, partial(write_refusal, self._index.where))
        return copy

    def _refresh(self, source: Mapping[Any, Any]) -> _Reading | None:
        """Return the current entries, or None if `scan` must decide, because a record is not in order."""
        try:
            reading = self._updated(self._last, *columns_of(source, in_order=False))
        except AttributeError, TypeError:
            return None
        self._last = reading or self._last
        return reading

    def _updated(self, last: _Reading, keys: list[Any], records: list[Any]) -> _Reading | None:
        columns = [keys, *([*map(getter, records)] for getter in self._index.getters)]
        # A few changes leave most records in their places, as counted from the start or from the end.
        start = _count_same(last.columns, columns, iter)
        old, new = [it[start:] for it in last.columns], [it[start:] for it in columns]
        if not old[0] and not new[0]:
            return last
        same_end = _count_same(old, new, reversed)
        old_span = slice(start, len(last.sort_keys) - same_end)
        new_span = slice(start, len(keys) - same_end)

        gone = dict(zip(self._ids(last.columns, old_span), last.sort_keys[old_span], strict=True))
        found: list[Any] = [gone.pop(each, None) for each in self._ids(columns, new_span)]
        changed = [at for at, each in enumerate(found, start) if each is None]
        entries = last.entries.copy()
        for sort_keys in gone.values():
            for sort_key in sort_keys:
                del entries[sort_key]
        for at in changed:
            # A mutable value, such as a list in place of a tuple, raises `TypeError`.
            hash(tuple(column[at] for column in columns))
            added = by_sort_key(self._index, entries_of(self._index, keys[at], records[at]))
            for sort_key, (index_key, key) in added.items():
                if sort_key in entries:
                    return None
                entries[sort_key] = stored_key(index_key, sort_key), key
            found[at - start] = (*added,)
        all_sort_keys = last.sort_keys.copy()
        all_sort_keys[old_span] = found
        return _Reading(columns, all_sort_keys, entries, None if gone or changed else last.table)

    def _ids(self, columns: list[list[Any]], span: slice) -> Iterator[tuple[Any, ...]]:
        """Return the identities of the key and the indexed fields of each record in `span`."""
        ids: list[Iterable[Any]] = [map(id, column[span]) for column in columns]
        if (at := self._index.items_at) is not None:
            # The getter copies the items into a new tuple each time.
            ids[1 + at] = [items and (*map(id, items),) for items in columns[1 + at][span]]
        return zip(*ids, strict=True)


def _count_same(
    old: list[list[Any]], new: list[list[Any]], walk: Callable[[list[Any]], Iterator[Any]]
) -> int:
    """Return how many records `walk` yields before the first one that differs in any column."""
    shorter = min(len(old[0]), len(new[0]))
    return min(
        next(compress(count(), map(is_not, walk(one), walk(other), strict=False)), shorter)
        for one, other in zip(old, new, strict=True)
    )
