"""A log store in a PostgreSQL table. Its URL is `pg://USER:PASSWORD@HOST/DATABASE?name=TABLE`."""

from collections.abc import Iterable
from typing import Any

import psycopg
from psycopg.sql import SQL, Identifier

from mosaik.errors import ConfigError, StorageLocked, StorageUnavailable
from mosaik.storage import Batch, Storage

STATE = -1  # the row of the state record
SETTINGS = "-c synchronous_commit=on -c lock_timeout=2s -c statement_timeout=30s"
CREATE = SQL("CREATE TABLE IF NOT EXISTS {} (id bigint PRIMARY KEY, data bytea NOT NULL)")
SELECT = SQL("SELECT id, data FROM {} WHERE id BETWEEN %s AND %s")
DELETE = SQL("DELETE FROM {} WHERE id BETWEEN %s AND %s")
UPSERT = SQL("INSERT INTO {} VALUES (%s, %s) ON CONFLICT (id) DO UPDATE SET data = excluded.data")


class PgStore(Storage[Any]):
    """Keeps one node's entries in the table `name`."""

    durable = True

    def __init__(self, url: str, name: str) -> None:
        if "://" not in url:  # Without a host, this is only the URL's path.
            raise ConfigError("name the host, as in pg://app@localhost/app?name=raft")
        self.url = "postgresql://" + url.partition("://")[2]
        self.name = name
        self.table = Identifier(name)

    def open(self) -> None:
        try:
            self.db = psycopg.connect(
                self.url,
                autocommit=True,
                options=SETTINGS,
                connect_timeout=10,
                tcp_user_timeout=30_000,
            )
            try:
                self.db.execute("SELECT pg_advisory_lock(hashtextextended(%s, 0))", [self.name])
                self.db.execute(CREATE.format(self.table))
            except BaseException:
                self.db.close()
                raise
        except psycopg.errors.LockNotAvailable as error:
            raise StorageLocked(f"another session has the table {self.name}") from error
        except psycopg.OperationalError as error:  # the server is down or recovering
            raise StorageUnavailable(str(error), is_transient=True) from error

    def state(self) -> bytes | None:
        return dict(self.read(STATE, STATE)).get(STATE)

    def read(self, first: int, last: int) -> Iterable[tuple[int, bytes]]:
        try:
            return self.db.execute(SELECT.format(self.table), (first, last)).fetchall()
        except psycopg.OperationalError as error:
            raise StorageUnavailable(str(error), is_transient=True) from error

    def write(self, batch: Batch[Any]) -> None:
        with self.db.transaction():
            for bounds in batch.delete:
                self.db.execute(DELETE.format(self.table), bounds)
            for row in [*batch.entries, (STATE, batch.state)]:
                self.db.execute(UPSERT.format(self.table), row)

    def close(self) -> None:
        self.db.close()
