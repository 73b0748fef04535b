"""Access to an SQLite store in the old format of mosaik 0.14.

The schema's revision says whether the old tables or the new ones are in use.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from mosaik.errors import CorruptEntry
from mosaik.storage.adapter.format_3 import MAX_INDEX, OldTables
from mosaik.storage.backends.sqlite.database import (
    OLD_REVISION,
    REVISION,
    SqliteDatabase,
    Statements,
)
from mosaik.storage.engine import Change

#: The statements that create `OLD_REVISION`, by the table's name.
OLD_TABLES: Final = {
    "mosaik_rows": """CREATE TABLE mosaik_rows (
        log BLOB NOT NULL, first INTEGER NOT NULL, entries BLOB NOT NULL, PRIMARY KEY (log, first)
    )""",
    "mosaik_meta": """CREATE TABLE mosaik_meta (
        log BLOB NOT NULL PRIMARY KEY, record BLOB NOT NULL
    ) WITHOUT ROWID""",
    "mosaik_stores": """CREATE TABLE mosaik_stores (
        number INTEGER NOT NULL PRIMARY KEY,
        name VARCHAR(128) NOT NULL UNIQUE,
        epoch BIGINT NOT NULL,
        written BIGINT NOT NULL DEFAULT '0'
    )""",
}
_NEW_NAMES: Final = ("mosaik_entries", "mosaik_state")
_PUT_SEGMENTS: Final = "REPLACE INTO mosaik_rows (log, first, entries) VALUES (?, ?, ?)"
_PUT_METAS: Final = "REPLACE INTO mosaik_meta (log, record) VALUES (?, ?)"
_DELETE_SEGMENTS: Final = "DELETE FROM mosaik_rows WHERE log = ? AND first BETWEEN ? AND ?"
#: The segment that may hold an index, and all later ones.
_SEGMENTS_FROM: Final = """
    SELECT first, entries FROM mosaik_rows WHERE log = ?1 AND first >= (
        SELECT coalesce(max(first), ?2) FROM mosaik_rows WHERE log = ?1 AND first <= ?2
    ) ORDER BY first"""
_VALUES_FROM: Final = "SELECT id, data FROM mosaik_entries WHERE id >= ? ORDER BY id"


class SqliteOldTables(OldTables):
    """Reads and writes SQLite's tables of the old format, and has the steps to convert between formats."""

    def __init__(self, database: SqliteDatabase) -> None:
        self._db: Final = database

    def metas(self) -> dict[bytes, bytes]:
        query = "SELECT CAST(log AS BLOB), coalesce(CAST(record AS BLOB), x'00') FROM mosaik_meta"
        return dict(self._db.query(query))

    def segments(self, log: bytes, first: int, last: int, limit: int) -> list[tuple[int, bytes]]:
        return self._collect(_SEGMENTS_FROM, (log, first), last, limit)

    def log_after(self, log: bytes) -> bytes | None:
        found: bytes | None
        [(found,)] = self._db.query("SELECT min(log) FROM mosaik_rows WHERE log > ?", (log,))
        return found

    def new_values(self, first: int, limit: int) -> list[tuple[int, bytes]]:
        return self._collect(_VALUES_FROM, (first,), MAX_INDEX, limit)

    def _collect(
        self, query: str, parameters: Sequence[object], last: int, limit: int
    ) -> list[tuple[int, bytes]]:
        found: list[tuple[int, bytes]] = []
        size = 0
        with self._db.rows(query, parameters) as rows:
            for row in rows:
                index, data = self._typed(row)
                if found and index > last:
                    break
                found.append((index, data))
                if (size := size + len(data)) >= limit:
                    break
        return found

    def _typed(self, row: tuple[Any, Any]) -> tuple[int, bytes]:
        if not (isinstance(row[0], int) and isinstance(row[1], bytes)):
            raise CorruptEntry(0, "a row has values of the wrong type", url=self._db.url)
        return row

    def commit(self, changes: Sequence[Change]) -> None:
        sql = Statements()
        for change in changes:
            log = change.log
            if change.drop:
                sql.execute(_DELETE_SEGMENTS, (log, 0, MAX_INDEX))
            if change.delete_from is not None and change.delete_from <= MAX_INDEX:
                sql.execute(_DELETE_SEGMENTS, (log, change.delete_from, MAX_INDEX))
            if change.delete_below:
                sql.execute(_DELETE_SEGMENTS, (log, 0, min(change.delete_below - 1, MAX_INDEX)))
            sql.executemany(_PUT_SEGMENTS, [(log, *each) for each in change.segments])
            if change.meta:
                sql.execute(_PUT_METAS, (log, change.meta))
            elif change.meta is not None:
                sql.execute("DELETE FROM mosaik_meta WHERE log = ?", (log,))
        self._db.transact(sql, changes)

    def has_copy(self) -> bool:
        return not {*self._db.table_names()}.isdisjoint(_names(is_old=not self._db.is_old))

    def create_copy(self) -> None:
        # Dropping a table reads pages that the copy does not, and a failed commit would stop the node.
        if (found := self._db.query("PRAGMA quick_check(1)")) != [("ok",)]:
            raise CorruptEntry(0, f"SQLite reports corruption: {found[0][0]}", url=self._db.url)
        statements = self._db.tables if self._db.is_old else OLD_TABLES.values()
        self._db.transact(Statements((each, ()) for each in statements))

    def discard_copy(self) -> None:
        self._db.transact(_dropping(is_old=not self._db.is_old))

    def switch(self, metas: Mapping[bytes, bytes]) -> None:
        sql, revision = (
            _dropping(is_old=self._db.is_old),
            REVISION if self._db.is_old else OLD_REVISION,
        )
        sql.executemany(_PUT_METAS, [*metas.items()])
        sql.execute("UPDATE alembic_version SET version_num = ?", (revision,))
        self._db.transact(sql)


def _names(*, is_old: bool) -> Sequence[str]:
    return [*OLD_TABLES] if is_old else _NEW_NAMES


def _dropping(*, is_old: bool) -> Statements:
    return Statements((f"DROP TABLE IF EXISTS {name}", ()) for name in _names(is_old=is_old))
