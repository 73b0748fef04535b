"""Readers of the SQLite, LMDB and RocksDB stores of mosaik 0.13 and 0.14.

Those stores have two tables, which later formats lack: the segments by log and first index, and a meta for
each log.

mosaik 0.15 converted a store within its own database, in either direction. If it was interrupted, the
database has both the old tables and the present ones, and one of them is an unfinished copy. The old tables
got their metas last and lost them first, in the transaction that switched the format. So they are in force
if, and only if, they have a meta.
"""

from collections.abc import Callable, Generator, Iterable
from contextlib import AbstractContextManager
from typing import Any, Final, Protocol

from mosaik.errors import CorruptEntry, StorageMismatch
from mosaik.primitives.old_release import LEFT_UNCHANGED
from mosaik.storage.framework.format.metadata import FORMAT, STORE_KEY, with_head

#: A log's key, the index of a segment's first entry, and the segment.
type Row = tuple[bytes, int, bytes]

#: The Alembic revision of SQLite's old tables, and their names.
SQLITE_REVISION: Final = "0003"
SQLITE_TABLES: Final = frozenset({"mosaik_rows", "mosaik_meta", "mosaik_stores"})
SQLITE_METAS: Final = (
    "SELECT CAST(log AS BLOB), coalesce(CAST(record AS BLOB), x'00') FROM mosaik_meta"
)
#: The query for one log's segments. It takes the log's key in hexadecimal.
SQLITE_SEGMENTS: Final = (
    "SELECT first AS position, entries AS segment FROM mosaik_rows WHERE log = x'{}'"
)
#: The names of LMDB's old tables.
LMDB_ROWS, LMDB_META = b"rows", b"meta"
#: In place of the store's own meta, this says that the store has the present format.
LMDB_MARK: Final = with_head(FORMAT + 1, b"")
#: The half-open range of RocksDB's old keys, and the stamp of a store in which they are in force.
ROCKSDB_KEYS: Final = (b"m", b"s")
ROCKSDB_STAMP: Final = b"mosaik 1"
_SCAN_BYTES: Final = 1 << 20


class OldTables(Protocol):
    """Read access to an open database that has the old tables."""

    def check(self) -> None:
        """Raise if reading the tables might miss any data of the database."""

    def metas(self) -> dict[bytes, bytes]:
        """Return the meta of each log in the old tables."""
        ...

    def rows(self) -> Generator[Row]:
        """Yield the segments in the old tables, ordered by log and index."""
        ...

    def state(self) -> bytes | None:
        """Return the state record in the present tables, or None if there is none."""
        ...

    def values(self) -> Generator[tuple[int, bytes]]:
        """Yield the ``(index, data)`` pairs in the present tables. They must have a state record."""
        ...


class SqliteTables:
    """The `OldTables` of SQLite. ``select`` yields the rows of a query, and ``names`` lists all tables."""

    def __init__(
        self, select: Callable[[str], Generator[Any]], names: Iterable[str], url: str
    ) -> None:
        self._select: Final = select
        self._names: Final = {name for name in names if not name.startswith("sqlite_")}
        self._url: Final = url

    def check(self) -> None:
        own = {*SQLITE_TABLES, "mosaik_entries", "mosaik_state", "alembic_version"}
        if foreign := sorted(self._names - own):
            raise StorageMismatch(
                f"the store has the format of mosaik 0.14 and tables of another program{LEFT_UNCHANGED}"
                f"Its migration replaces the file, so first move these to another database, and drop them "
                f"here: {', '.join(foreign)}",
                url=self._url,
            )
        # The segments are read through an index, and a corrupt one may silently leave some out.
        [(verdict,)] = self._select("PRAGMA integrity_check(1)")
        if verdict != "ok":
            raise CorruptEntry(0, f"SQLite reports corruption: {verdict}", url=self._url)

    def metas(self) -> dict[bytes, bytes]:
        return dict(self._select(SQLITE_METAS)) if "mosaik_meta" in self._names else {}

    def rows(self) -> Generator[Row]:
        columns = "CAST(log AS BLOB), CAST(first AS INTEGER), CAST(entries AS BLOB)"
        return self._select(f"SELECT {columns} FROM mosaik_rows ORDER BY log, first")  # noqa: S608

    def state(self) -> bytes | None:
        query = "SELECT id, CAST(data AS BLOB) FROM mosaik_state"
        return dict(self._select(query)).get(0) if "mosaik_state" in self._names else None

    def values(self) -> Generator[tuple[int, bytes]]:
        return self._select("SELECT id, CAST(data AS BLOB) FROM mosaik_entries ORDER BY id")


class LmdbTables:
    """The `OldTables` of LMDB. ``reading`` begins a transaction on a named database.

    ``present`` names the database of the present format, or is None if the file has none.
    """

    def __init__(
        self,
        reading: Callable[[bytes], AbstractContextManager[Any]],
        present: bytes | None,
        check: Callable[[], None],
    ) -> None:
        self._reading: Final = reading
        self._present: Final = present
        self._check: Final = check

    def check(self) -> None:
        self._check()

    def metas(self) -> dict[bytes, bytes]:
        return dict(each for each in self._items(LMDB_META) if each != (STORE_KEY, LMDB_MARK))

    def rows(self) -> Generator[Row]:
        for key, data in self._items(LMDB_ROWS):
            yield key[:-8], int.from_bytes(key[-8:]), data

    def state(self) -> bytes | None:
        if self._present is None:
            return None
        with self._reading(self._present) as transaction:
            found: bytes | None = transaction.get(b"\0")
            return found

    def values(self) -> Generator[tuple[int, bytes]]:
        assert self._present is not None
        for key, data in self._items(self._present):
            if key != b"\0":
                yield int.from_bytes(key), data

    def _items(self, table: bytes) -> Generator[tuple[bytes, bytes]]:
        with self._reading(table) as transaction:
            yield from transaction.cursor()


class RocksTables:
    """The `OldTables` of RocksDB. ``scan`` returns about a given number of bytes of a range of keys.

    The first byte of a key says which table it belongs to.
    """

    def __init__(self, scan: Callable[[bytes, bytes, int], list[tuple[bytes, bytes]]]) -> None:
        self._scan: Final = scan

    def check(self) -> None:
        """Do nothing, because RocksDB verifies the checksum of each block that it reads."""

    def metas(self) -> dict[bytes, bytes]:
        return {key[1:]: meta for key, meta in self._items(b"m", b"n")}

    def rows(self) -> Generator[Row]:
        for key, data in self._items(b"r", b"s"):
            yield key[1:-8], int.from_bytes(key[-8:]), data

    def state(self) -> bytes | None:
        return dict(self._items(b"s", b"t")).get(b"s")

    def values(self) -> Generator[tuple[int, bytes]]:
        for key, data in self._items(b"t", b"v"):
            yield int.from_bytes(key[1:]), data

    def _items(self, start: bytes, stop: bytes) -> Generator[tuple[bytes, bytes]]:
        while found := self._scan(start, stop, _SCAN_BYTES):
            yield from found
            start = found[-1][0] + b"\0"
