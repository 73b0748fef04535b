"""`Rows` holds the encoded state of a `Machine` except its events, applies changes and writes snapshots.

The *head* of a stored attribute is the pair (kind, cell) that says how the attribute is stored. If the kind
is `VALUE`, the cell is the whole value. If it is `SORTED` or `INDEXED`, the cell is the empty container, and
a `Collection` has one row per element. An attribute without a head is not stored, and reads as its default.
mosaik keeps its own state, such as timers, in the same way, under names that start with "@".

A snapshot depends only on the changes that were applied, and not on how rows are spread over leaves. So
members with equal logs write equal bytes.

With a `PagePool`, the collections of attributes are paged. mosaik's own collections are limited in size, and
stay in memory. So timers, tasks and the status neither wait for the disk nor meet a corrupt page.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from operator import itemgetter, length_hint
from typing import Any, Final

import msgspec

from mosaik.errors import CodecError
from mosaik.machines.machine.rows.collection import Cell, Collection, Columns
from mosaik.machines.machine.rows.paged import PagedCollection
from mosaik.machines.machine.rows.pool import PagePool

#: The kinds of heads. These numbers and the following ones are part of the log format.
VALUE, SORTED, INDEXED = 0, 1, 2

#: `(PUT, name, sort_key, key, value)` stores a row.
PUT: Final = 0
#: `(DELETE, name, sort_key)` removes a row.
DELETE: Final = 1
#: `(DEFINE, name, kind, cell)` sets a head, and removes all rows of that name.
DEFINE: Final = 2
#: `(DROP, name)` removes a head and its rows.
DROP: Final = 3
#: `(MOVE, {new: old})` renames collections, all at once.
MOVE: Final = 4
#: `(COPY_KEYS, name, source)` defines a collection with the sort keys and keys of another.
COPY_KEYS: Final = 5

type Change = Sequence[Any]
operation_and_name: Final = itemgetter(0, 1)

#: Limit: All timers
#: Value: {MAX_SCHEDULED_BYTES:size}, or about 700,000 timers with small arguments
#: Beyond it: `CommandFailed` for a command that sets a timer
#: Metric: `timer_bytes`
#: Limit: All pending and failed tasks
#: Value: {MAX_SCHEDULED_BYTES:size}, or about 300,000 tasks with small arguments
#: Beyond it: `CommandFailed` for a command that enqueues a task
#: Metric: `task_bytes`
MAX_SCHEDULED_BYTES: Final = 128 << 20
#: What `Rows.size_of` counts for a number, and for the framing of any other cell.
_CELL_BYTES: Final = 2
_MANY_CHANGES: Final = 32
_CHUNK_ROWS: Final = 1024
_CHUNK_BYTES: Final = 256 << 10

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_head: Final = msgspec.msgpack.Decoder(tuple[str, int, Any, int] | None).decode
_decode_columns: Final = msgspec.msgpack.Decoder(Columns).decode


class Rows:
    """The encoded state of a machine: its attributes, timers and tasks, by name.

    A *row* is one stored attribute, or one element of a container.

    `heads` tells how each attribute is stored, and holds its whole value or its empty container.
    `collections` has the rows of each attribute that is stored with a row per element.

    Attributes:
        deletions: Counts the rows that `apply` has deleted from this object. Its owner may reset it.
    """

    def __init__(self, pool: PagePool | None = None) -> None:
        self.pool: Final = pool
        self.deletions = 0
        self.heads: Final[dict[str, tuple[int, Cell]]] = {}
        self.collections: Final[dict[str, Collection]] = {}

    def fork(self) -> Rows:
        """Return an independent copy, which another thread may use. It is a cheap copy-on-write copy."""
        fork = Rows(self.pool)
        fork.heads.update(self.heads)
        fork.collections.update({name: each.fork() for name, each in self.collections.items()})
        return fork

    def value(self, name: str, default: Cell = None) -> Any:
        """Return the single stored value with this name, or `default` if there is none."""
        head = self.heads.get(name)
        return default if head is None else head[1]

    def size_of(self, name: str) -> tuple[int, int]:
        """Return an attribute's number of rows and their approximate bytes, without reading them."""
        if (collection := self.collections.get(name)) is None:
            return 1, length_hint(self.value(name)) + _CELL_BYTES
        return collection.count, collection.length + 2 * _CELL_BYTES * collection.count

    def apply(self, changes: Iterable[Change]) -> None:
        """Make the `changes`, in their order."""
        if length_hint(changes) >= _MANY_CHANGES:
            changes = self._apply_long_runs(changes)
        for change in changes:
            operation = change[0]
            if operation == PUT:
                _, name, sort_key, key, value = change
                self.collections[name].put(sort_key, key, value)
            elif operation == DELETE:
                self.collections[change[1]].delete(change[2])
                self.deletions += 1
            elif operation == DEFINE:
                self._define(change[1], change[2], change[3])
            elif operation == DROP:
                self.heads.pop(change[1], None)
                self.collections.pop(change[1], None)
            elif operation == MOVE:
                moves = change[1].items()
                self.heads.update({new: self.heads.pop(old) for new, old in moves})
                self.collections.update({new: self.collections.pop(old) for new, old in moves})
            elif operation == COPY_KEYS:
                self.heads[change[1]] = SORTED, None
                self.collections[change[1]] = self.collections[change[2]].fork_keys()
            else:
                raise CodecError(f"the change of kind {operation!r:.20} needs a newer mosaik")

    def _apply_long_runs(self, changes: Iterable[Change]) -> Iterator[Change]:
        """Apply each long run of `PUT`s to one collection at once. Yield the others, each at its turn."""
        for (operation, name), run in groupby(changes, operation_and_name):
            if len(rows := [*run]) >= _MANY_CHANGES and operation == PUT:
                self.collections[name].put_all(rows)
            else:
                yield from rows

    def _define(self, name: str, kind: int, cell: Cell) -> None:
        self.heads[name] = kind, cell
        if kind == VALUE:
            self.collections.pop(name, None)
        elif self.pool is not None and not name.startswith("@"):
            self.collections[name] = PagedCollection(self.pool, is_indexed=kind == INDEXED)
        else:
            self.collections[name] = Collection(is_indexed=kind == INDEXED)

    def snapshot(self) -> Iterator[bytes]:
        """Copy the rows now, and return an iterator over the snapshot chunks of that copy."""
        return self.fork()._drain()

    def _drain(self) -> Iterator[bytes]:
        for name, head in sorted(self.heads.items()):
            collection = self.collections.get(name)
            yield _encode((name, *head, 0 if collection is None else collection.count))
            if collection is not None:
                yield from _chunks_of(collection)
        self.clear()
        yield _encode(None)

    def restore(self, chunks: Iterator[bytes]) -> None:
        """Replace all rows with a snapshot's.

        Any chunks after the end of the snapshot stay in the iterator.
        """
        self.clear()
        try:
            while (head := _decode_head(next(chunks, b""))) is not None:
                name, kind, cell, count = head
                self._define(name, kind, cell)
                while count and self.collections[name].count != count:
                    self.collections[name].extend(*_decode_columns(next(chunks, b"")))
        except msgspec.DecodeError as error:
            raise CodecError(f"the snapshot is incomplete or malformed: {error}") from error

    def clear(self) -> None:
        """Remove everything, in small steps between which other threads can run."""
        self.heads.clear()
        while self.collections:
            self.collections.popitem()[1].release()


def _chunks_of(collection: Collection) -> Iterator[bytes]:
    pending: list[list[Any]] = [[], [], []]
    for columns in collection.scan():
        for column, more in zip(pending, columns, strict=True):
            column.extend(more)
        while len(pending[0]) >= _CHUNK_ROWS:
            yield from _encode_columns([column[:_CHUNK_ROWS] for column in pending])
            pending = [column[_CHUNK_ROWS:] for column in pending]
    if pending[0]:
        yield from _encode_columns(pending)


def _encode_columns(columns: list[list[Any]]) -> Iterator[bytes]:
    half = len(columns[0]) // 2
    if half and sum(sum(map(length_hint, column)) for column in columns[1:]) > _CHUNK_BYTES:
        yield from _encode_columns([column[:half] for column in columns])
        yield from _encode_columns([column[half:] for column in columns])
    else:
        yield _encode(columns)
