"""A log store for mosaik in one class; docs/how-to/write-a-store.md explains it."""

import sqlite3
from collections.abc import Iterable
from pathlib import Path

from mosaik.storage import Batch, Capability, Storage


class Journal(Storage):
    """A log store in one SQLite file."""

    durable = True  # write() returns after the data is synced
    capabilities = frozenset(Capability)  # only if `mosaik storage check` verifies them all

    def __init__(self, path: str) -> None:
        self.path = Path(path).absolute()  # mosaik keeps its lock and watermark beside it

    def open(self) -> None:
        self.db = sqlite3.connect(self.path)
        self.db.executescript("""
            PRAGMA locking_mode = EXCLUSIVE;
            PRAGMA synchronous = EXTRA;
            CREATE TABLE IF NOT EXISTS entries (id INTEGER PRIMARY KEY, data BLOB NOT NULL);
            CREATE TABLE IF NOT EXISTS state (id INTEGER PRIMARY KEY, data BLOB NOT NULL);
        """)

    def state(self) -> bytes | None:
        row = self.db.execute("SELECT data FROM state").fetchone()
        return row[0] if row else None

    def read(self, first: int, last: int) -> Iterable[tuple[int, bytes]]:
        query = "SELECT id, data FROM entries WHERE id BETWEEN ? AND ?"
        return self.db.execute(query, (first, last))

    def write(self, batch: Batch) -> None:
        with self.db:  # one transaction
            self.db.executemany("DELETE FROM entries WHERE id BETWEEN ? AND ?", batch.delete)
            self.db.executemany("REPLACE INTO entries VALUES (?, ?)", batch.entries)
            self.db.execute("REPLACE INTO state VALUES (0, ?)", (batch.state,))

    def close(self) -> None:
        self.db.close()
