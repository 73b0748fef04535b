"""Conditional stores without a lock, correct and not. A SQLite file stands in for their server."""

import sqlite3
import time
from collections.abc import Iterable

from mosaik.errors import StorageLocked
from mosaik.storage import Batch, Capability


class Conditional:
    """Compares and writes in one transaction. ``calls`` has the names of the methods called so far."""

    durable = True
    conditional = True
    capabilities = frozenset(Capability)

    def __init__(self, file: str) -> None:
        self.file = file
        self.calls: list[str] = []

    def open(self) -> None:
        self.db = sqlite3.connect(self.file, timeout=300)
        self.db.execute("PRAGMA synchronous = OFF")
        self.db.execute("CREATE TABLE IF NOT EXISTS log (id INTEGER PRIMARY KEY, data)")

    def state(self) -> bytes | None:
        self.calls.append("state")
        return dict(self.select(-1, -1)).get(-1)

    def read(self, first: int, last: int) -> Iterable[tuple[int, bytes]]:
        self.calls.append("read")
        return self.select(first, last)

    def write(self, batch: Batch) -> None:
        self.calls.append("write")
        with self.db:
            self.db.execute("BEGIN IMMEDIATE")
            self.compare(batch)
            self.apply(batch)

    def close(self) -> None:
        self.db.close()

    def select(self, first: int, last: int) -> list[tuple[int, bytes]]:
        query = "SELECT id, data FROM log WHERE id BETWEEN ? AND ?"
        return self.db.execute(query, (first, last)).fetchall()

    def compare(self, batch: Batch) -> None:
        if batch.previous_state != dict(self.select(-1, -1)).get(-1):
            raise StorageLocked("another state")

    def apply(self, batch: Batch) -> None:
        self.db.executemany("DELETE FROM log WHERE id BETWEEN ? AND ?", batch.delete)
        self.db.executemany("REPLACE INTO log VALUES (?, ?)", [*batch.entries, (-1, batch.state)])


class FailsOnConflict(Conditional):
    """Correct too: the loser of a race gets the database's own error."""

    def open(self) -> None:
        super().open()
        self.db.execute("PRAGMA busy_timeout = 0")


class NeverCompares(Conditional):
    def compare(self, batch: Batch) -> None:
        pass


class TrustsFirstBatch(Conditional):
    def compare(self, batch: Batch) -> None:
        if batch.previous_state is not None:
            super().compare(batch)


class ComparesBeforeTransaction(Conditional):
    def write(self, batch: Batch) -> None:
        self.compare(batch)
        with self.db:
            self.apply(batch)


class ComparesFirstBatchBeforeTransaction(ComparesBeforeTransaction):
    """Like ``SELECT FOR UPDATE``, which locks nothing if there is no row."""

    def write(self, batch: Batch) -> None:
        if batch.previous_state is None:
            super().write(batch)
        else:
            Conditional.write(self, batch)


class CopiesBatchBeforeComparing(Conditional):
    """The kit cannot hold it between the comparison and the write, which are a round trip apart."""

    def write(self, batch: Batch) -> None:
        copy: Batch = Batch(delete=batch.delete, entries=batch.entries, state=batch.state)
        self.compare(batch)
        time.sleep(0.01)
        with self.db:
            self.apply(copy)


class WritesEntriesBeforeComparing(Conditional):
    def write(self, batch: Batch) -> None:
        with self.db:
            self.db.executemany("REPLACE INTO log VALUES (?, ?)", batch.entries)
        super().write(batch)
