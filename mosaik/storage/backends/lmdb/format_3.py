"""Access to an LMDB store in the old format of mosaik 0.14, which uses two named databases.

``rows`` has the blocks of entries, keyed by log and big-endian first index, and ``meta`` has each log's
metadata.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from mosaik.storage.adapter.format_3 import OldTables
from mosaik.storage.backends.lmdb.database import (
    ENTRIES,
    MARK,
    META,
    ROWS,
    LmdbDatabase,
    Transaction,
)
from mosaik.storage.engine import Change
from mosaik.storage.framework.format.metadata import STORE_KEY


class LmdbOldTables(OldTables):
    """Reads and writes LMDB's tables of the old format, and has the steps to convert between formats."""

    def __init__(self, database: LmdbDatabase) -> None:
        self._db: Final = database

    def metas(self) -> dict[bytes, bytes]:
        with self._db.reading(META) as transaction:
            return dict(transaction.cursor().iternext())

    def segments(self, log: bytes, first: int, last: int, limit: int) -> list[tuple[int, bytes]]:
        found: list[tuple[int, bytes]] = []
        size = 0
        with self._db.reading(ROWS) as transaction:
            cursor = transaction.cursor()
            key = _key(log, first)
            positioned = cursor.set_range(key)
            if not positioned or cursor.key() != key:
                # `first` may be inside the previous segment, if this log has one.
                has_previous = cursor.prev() if positioned else cursor.last()
                is_inside = has_previous and cursor.key().startswith(log)
                positioned = is_inside or cursor.set_range(key)
            while positioned and cursor.key().startswith(log):
                start = _index(cursor.key())
                if found and (start > last or size >= limit):
                    break
                found.append((start, cursor.value()))
                size += len(found[-1][1])
                positioned = cursor.next()
        return found

    def log_after(self, log: bytes) -> bytes | None:
        with self._db.reading(ROWS) as transaction:
            cursor = transaction.cursor()
            is_found = cursor.set_range(log + b"\xff" * 9) if log else cursor.first()
            return cursor.key()[:-8] if is_found else None

    def new_values(self, first: int, limit: int) -> list[tuple[int, bytes]]:
        found: list[tuple[int, bytes]] = []
        with self._db.reading() as transaction:
            cursor = transaction.cursor()
            has_more = cursor.set_range(first.to_bytes(8))
            while has_more and limit > 0:
                found.append((_index(cursor.key()), cursor.value()))
                limit, has_more = limit - len(found[-1][1]), cursor.next()
        return found

    def commit(self, changes: Sequence[Change]) -> None:
        rows, meta = self._db.tables[ROWS], self._db.tables[META]

        def delete(transaction: Transaction, log: bytes, start: int, stop: int) -> None:
            cursor = transaction.cursor(db=rows)
            cursor.set_range(_key(log, start))
            while (key := cursor.key()).startswith(log) and _index(key) < stop:
                cursor.delete()  # It also advances the cursor.

        def apply(transaction: Transaction) -> None:
            for change in changes:
                log = change.log
                if change.drop:
                    delete(transaction, log, 0, 1 << 64)
                if change.delete_from is not None:
                    delete(transaction, log, change.delete_from, 1 << 64)
                if change.delete_below is not None:
                    delete(transaction, log, 0, change.delete_below)
                for first, blob in change.segments:
                    transaction.put(_key(log, first), blob, db=rows)
                if change.meta:
                    transaction.put(log, change.meta, db=meta)
                elif change.meta is not None:
                    transaction.delete(log, db=meta)

        self._db.transact(apply, changes)

    @property
    def _copy(self) -> bytes:
        return ENTRIES if self._db.is_old else ROWS

    def has_copy(self) -> bool:
        if self._copy not in self._db.tables:
            return False
        with self._db.reading(self._copy) as transaction:
            return transaction.cursor().first()

    def create_copy(self) -> None:
        if self._copy not in self._db.tables:
            self._db.create_table(self._copy)

    def discard_copy(self) -> None:
        table = self._db.tables[self._copy]
        self._db.transact(lambda transaction: transaction.drop(table, delete=False))

    def switch(self, metas: Mapping[bytes, bytes]) -> None:
        tables, is_old = self._db.tables, self._db.is_old

        def apply(transaction: Transaction) -> None:
            for name in (ROWS if is_old else ENTRIES, META):
                transaction.drop(tables[name], delete=False)
            for log, meta in ({STORE_KEY: MARK} if is_old else metas).items():
                transaction.put(log, meta, db=tables[META])

        self._db.transact(apply)


def _key(log: bytes, index: int) -> bytes:
    return log + min(index, (1 << 64) - 1).to_bytes(8)


def _index(key: bytes) -> int:
    return int.from_bytes(key[-8:])
