"""Logs in a database server, through SQLAlchemy: PostgreSQL and MariaDBDialect.

Theory of operation
-------------------
One kept connection does everything: reads stand alone, and a commit is one transaction that is begun by
hand, so that nothing but it costs more than one trip to the server. A *store* is a name within a database
(and schema); a row of ``mosaik_stores`` gives it a number, with which the keys of its logs begin. So the
nodes of a group can share one database and one URL.

Two things see to it that a store has one writer. A lock of the server's own belongs to the session and dies
with it, though not at once: the server may notice late that a client is gone, and a lost connection does
not tell whether its last COMMIT is still under way. So every opening also raises the store's *epoch*, which
waits for that transaction to end, and every transaction begins by updating the row of its own epoch. Whoever
finds that row changed has been superseded, and writes nothing. What that update leaves in the row is which
opening wrote last: those that only looked raise the epoch and nothing else.

What survives is the server's affair: its settings are read back and described. Nothing is said of standbys.
A connection lost during COMMIT leaves the outcome unknown; the store is poisoned, and what a later opening
reads is the outcome.

The plugin of a kind of database server.
"""

from __future__ import annotations

import logging
import os
import re
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager, suppress
from hashlib import blake2s
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from mosaik._util.descriptors import fork_count, track_socket
from mosaik.errors import (
    ConfigError,
    StorageError,
    StorageFull,
    StorageLocked,
    StorageLost,
    StorageUnavailable,
)
from mosaik.primitives.ids import short
from mosaik.storage.backends.sql.dialect import Dialect, ServerOptions
from mosaik.storage.contract import Capability, Description, Store, SyncMode
from mosaik.storage.engine import SEGMENT_SIZE, Change, Layout, Location, Probe, Schema
from mosaik.storage.plugin import EnginePlugin
from mosaik.storage.url import StorageURL

__all__ = ["ServerEngine", "ServerPlugin", "refusal"]


if TYPE_CHECKING:
    from sqlalchemy import BindParameter, Connection
    from sqlalchemy.exc import SQLAlchemyError


_logger = logging.getLogger(__name__)
#: Indices beyond this cannot be asked for.
_LAST: Final = (1 << 63) - 1
#: Rows whose lengths are looked up at a time before their content is asked for.
_PAGE: Final = 256
#: Seconds between two attempts to get a lock that a dead session may still hold.
_AGAIN: Final = 0.05
#: A process that forks all the time must still be able to open its store.
_CONNECT_ATTEMPTS: Final = 8


class _Statements:
    """All that the engine says to the tables of its store."""

    def __init__(self, server: Dialect, number: int) -> None:
        from sqlalchemy import bindparam, delete, func, select, update

        from mosaik.storage.backends.sql.schema import meta, rows, stores

        log: BindParameter[bytes] = bindparam("log_")
        first: BindParameter[int] = bindparam("first_")
        last: BindParameter[int] = bindparam("last_")
        of_log = rows.c.log == log
        floor = (
            select(func.coalesce(func.max(rows.c.first), first))
            .where(of_log, rows.c.first <= first)
            .scalar_subquery()
        )
        self.own = (
            update(stores)
            .where(stores.c.number == number, stores.c.epoch == bindparam("epoch_"))
            .values(written=stores.c.epoch)
        )
        self.epoch = select(stores.c.epoch).where(stores.c.number == number)
        self.put_rows = server.upsert(rows)
        self.put_meta = server.upsert(meta)
        self.delete_meta = delete(meta).where(meta.c.log == log)
        self.delete_rows = delete(rows).where(of_log, rows.c.first.between(first, last))
        self.logs = select(meta.c.log).where(meta.c.log.between(first, last))
        self.meta = select(meta.c.record).where(meta.c.log == log)
        self.lengths = (
            select(rows.c.first, func.octet_length(rows.c.entries))
            .where(of_log, rows.c.first >= floor)
            .order_by(rows.c.first)
            .limit(_PAGE)
        )
        self.rows = (
            select(rows.c.first, rows.c.entries)
            .where(of_log, rows.c.first.between(first, last))
            .order_by(rows.c.first)
        )
        self.last_segment = (
            select(rows.c.first, rows.c.entries)
            .where(of_log)
            .order_by(rows.c.first.desc())
            .limit(1)
        )


class ServerEngine:
    """Implements `Engine`.

    Args:
        server: the kind of server.
        url: where it is.
        options: the URL's.
        make: makes the store when it is not there.

    Raises:
        StorageUnavailable: it cannot be reached, or there is no such store.
        StorageLocked: another session has the store open.
        StorageFormatTooNew: the tables are a newer mosaik's.
    """

    def __init__(
        self, server: Dialect, url: StorageURL, options: ServerOptions, *, make: bool = True
    ) -> None:
        self._server = server
        self._url = url.text()
        self._store = options.store
        self._pid = os.getpid()
        self._engine = server.connect(url, options, options.store)
        try:
            with self._mapped():
                self._connect()
                self._place = server.enter(self._connection, self._url)
                self._prepare(make, options.timeout)
                self._settings = server.settings(self._connection, self._url)
                self._lock(options.lock_timeout)
                number, self.epoch, self.last_write_epoch = self._begin_epoch(make)
        except BaseException:  # whatever it was, the session ends, and with it the store's lock
            self.close()
            raise
        if not self._settings.power_safe:
            shown = ", ".join(f"{name}={value}" for name, value in self._settings.values.items())
            _logger.warning(
                "%s: what is acknowledged there does not survive a power failure: %s",
                self._url,
                shown,
            )
        self._prefix = number.to_bytes(4, "big")
        self._say = _Statements(server, number)

    # -- opening ------------------------------------------------------------------------------------

    def _connect(self) -> None:
        """Begins a session whose socket no forked child keeps: a copy would keep the store's lock alive.

        The socket is known only once the driver has connected. If the process forked meanwhile, the child may
        have a copy, so that session is ended and another one begun.
        """
        for attempts_left in reversed(range(_CONNECT_ATTEMPTS)):
            forks = fork_count()
            self._connection = self._engine.connect()
            self._driver = self._connection.connection.driver_connection
            track_socket(self._server.descriptor(self._driver))
            if fork_count() == forks or not attempts_left:
                return
            self._connection.invalidate()
            self._connection.close()

    def _prepare(self, make: bool, lock_timeout: float) -> None:
        """Brings the tables to the newest revision, one session at a time."""
        from mosaik.storage.backends.sql import schema

        if not make and not self._has_tables():
            raise StorageUnavailable("there is no store", url=self._url)
        if schema.is_current(self._connection):
            return
        name = f"mosaik\0{self._place}"
        if not self._wait_for(name, lock_timeout):
            raise StorageLocked(
                f"{self._holder(name)} is making or migrating the tables; wait for it",
                url=self._url,
            )
        with self._transaction():
            schema.ensure(self._connection, self._url)
        self._server.unlock(self._connection, name)

    def _has_tables(self) -> bool:
        from sqlalchemy import inspect

        return inspect(self._connection).has_table("mosaik_stores")

    def _lock(self, lock_timeout: float) -> None:
        """Gets the store's lock, which ends with the session."""
        name = f"mosaik\0{self._place}\0{self._store}"
        if not self._wait_for(name, lock_timeout):
            raise StorageLocked(
                f"{self._holder(name)} has store {self._store!r} open; a store has one opener at a time. "
                f"Close the other, or give this node a store of its own; if the other's machine is gone, "
                f"end its session at the server",
                url=self._url,
            )

    def _wait_for(self, name: str, lock_timeout: float) -> bool:
        """Tries to get a lock until the lock_timeout ends: a dead session may have it still."""
        deadline = time.monotonic() + lock_timeout
        while not self._server.lock(self._connection, name):
            if time.monotonic() >= deadline:
                return False
            time.sleep(_AGAIN)  # the server tells nobody when a session ends
        return True

    def _holder(self, name: str) -> str:
        return self._server.holder(self._connection, name) or "another session"

    def _begin_epoch(self, make: bool) -> tuple[int, int, int]:
        """Raises the store's epoch, which waits for the last transaction of whoever had it open."""
        from sqlalchemy import insert, select, update

        from mosaik.storage.backends.sql.schema import stores

        named = stores.c.name == self._store
        with self._transaction():
            raised = update(stores).where(named).values(epoch=stores.c.epoch + 1)
            if not self._connection.execute(raised).rowcount:
                if not make:
                    raise StorageUnavailable("there is no store", url=self._url)
                self._connection.execute(insert(stores).values(name=self._store, epoch=1))
            found = select(stores.c.number, stores.c.epoch, stores.c.written).where(named)
            number, epoch, written = self._connection.execute(found).one()
        return number, epoch, written

    # -- reading ------------------------------------------------------------------------------------

    def sync(self) -> None:
        """Nothing: what a session can read, the server has made durable as its settings say, and the
        epoch waited for whatever was under way."""

    def logs(self) -> list[bytes]:
        low, high = self._prefix, self._prefix + b"\xff" * 32
        with self._mapped():
            found = self._connection.execute(self._say.logs, {"first_": low, "last_": high})
            return [bytes(row[0])[len(low) :] for row in found]

    def meta(self, log: bytes) -> bytes | None:
        with self._mapped():
            record = self._connection.execute(self._say.meta, {"log_": self._prefix + log}).scalar()
        return None if record is None else bytes(record)

    def segments(self, log: bytes, first: int, last: int, limit: int) -> list[tuple[int, bytes]]:
        key, first = self._prefix + log, min(first, _LAST)
        with self._mapped():
            lengths = self._connection.execute(
                self._say.lengths, {"log_": key, "first_": first}
            ).all()
            begin = end = -1
            size = 0
            for start, length in lengths:
                if begin >= 0 and (start > last or size >= limit):
                    break
                begin = start if begin < 0 else begin
                end, size = start, size + length
            if begin < 0:
                return []
            values = {"log_": key, "first_": begin, "last_": end}
            found = self._connection.execute(self._say.rows, values)
            return [(start, bytes(blob)) for start, blob in found]

    def last_segment(self, log: bytes) -> tuple[int, bytes] | None:
        with self._mapped():
            row = self._connection.execute(
                self._say.last_segment, {"log_": self._prefix + log}
            ).first()
        return None if row is None else (row[0], bytes(row[1]))

    # -- writing ------------------------------------------------------------------------------------

    @property
    def _is_lost(self) -> bool:
        return hasattr(self, "_connection") and self._connection.invalidated

    def _lost(self, why: str) -> StorageLost:
        return StorageLost(
            f"the connection to the server was lost{why}; open the store again", url=self._url
        )

    def _superseded(self) -> StorageLocked:
        return StorageLocked(
            f"somebody else has opened store {self._store!r} since; nothing was written",
            url=self._url,
        )

    def check(self) -> None:
        with self._mapped():
            self._server.check_session(self._connection, self._url)
            epoch = self._connection.execute(self._say.epoch).scalar()
        if epoch != self.epoch:
            raise self._superseded()

    def commit(self, changes: Sequence[Change]) -> None:
        from sqlalchemy.exc import DBAPIError

        connection, own = self._connection, {"epoch_": self.epoch}
        with self._mapped(), self._transaction():
            try:
                if connection.execute(self._say.own, own).rowcount != 1:
                    raise self._superseded()
                for change in changes:
                    self._apply(connection, change)
            except DBAPIError as error:
                # COMMIT was not sent, so nothing is done, as long as the server is there to say so.
                if self._server.is_full(error.orig or error) and not error.connection_invalidated:
                    raise StorageFull("the server's disk is full", url=self._url) from error
                raise
        self.last_write_epoch = self.epoch

    @contextmanager
    def _transaction(self) -> Generator[None]:
        """Begins a transaction, and commits it unless an exception comes out of it."""
        say = self._connection.exec_driver_sql
        say("BEGIN")
        try:
            self._server.check_session(self._connection, self._url)
            yield
        except BaseException:  # an interrupted transaction, too, is taken back
            with suppress(Exception):  # where the session is gone, so is what it had begun
                say("ROLLBACK")
            raise
        say("COMMIT")

    def _apply(self, connection: Connection, change: Change) -> None:
        say, log = self._say, self._prefix + change.log

        def delete_rows(first: int, last: int) -> None:
            connection.execute(say.delete_rows, {"log_": log, "first_": first, "last_": last})

        if change.drop:
            delete_rows(0, _LAST)
        if change.delete_from is not None and change.delete_from <= _LAST:
            delete_rows(change.delete_from, _LAST)
        if change.delete_below:
            delete_rows(0, min(change.delete_below - 1, _LAST))
        for batch in _batches(change.segments):
            values = [{"log": log, "first": first, "entries": blob} for first, blob in batch]
            connection.execute(say.put_rows, values)
        if change.meta:
            connection.execute(say.put_meta, [{"log": log, "record": change.meta}])
        elif change.meta is not None:
            connection.execute(say.delete_meta, {"log_": log})

    # -- the rest -----------------------------------------------------------------------------------

    def describe(self) -> Description:
        settings = self._settings
        capabilities = {Capability.CORRUPTION_DETECTING, Capability.SHARED_SYNC}
        if settings.kill_safe:
            capabilities.add(Capability.KILL_SAFE)
        if settings.power_safe:
            capabilities.add(Capability.POWER_SAFE)
        return Description(
            url=self._url,
            engine=settings.engine,
            sync=SyncMode.FULL if settings.power_safe else SyncMode.OS,
            capabilities=frozenset(capabilities),
            settings=settings.values,
        )

    def close(self) -> None:
        if self._pid != os.getpid():
            return  # the connection is the parent's
        if hasattr(self, "_connection"):
            self._connection.invalidate()  # ends the session, and with it the lock
            self._connection.close()
        self._engine.dispose()

    @contextmanager
    def _mapped(self) -> Generator[None]:
        """The one seam at which the driver's errors become ours.

        It also ends the opening with its session: SQLAlchemy would begin another one, which has no lock.
        """
        from sqlalchemy.exc import SQLAlchemyError

        if self._is_lost:
            raise self._lost("")
        try:
            yield
        except StorageError:
            raise
        except SQLAlchemyError as error:
            if self._is_lost:
                raise self._lost(f": {said(error)}") from error
            raise refusal(error, self._url) from error


def said(error: SQLAlchemyError) -> str:
    """What the server or the driver said, without the hints and the statement."""
    cause = getattr(error, "orig", None) or error
    return (str(cause).strip().splitlines() or [type(cause).__name__])[0]


def refusal(error: SQLAlchemyError, url: str) -> StorageUnavailable:
    """The driver's error as ours."""
    return StorageUnavailable(f"the server answered: {said(error)}", url=url)


def _batches(rows: Sequence[tuple[int, bytes]]) -> Generator[Sequence[tuple[int, bytes]]]:
    """Rows that go into one statement: drivers make one text of it, and servers bound its length."""
    batch: list[tuple[int, bytes]] = []
    size = 0
    for row in rows:
        if batch and size + len(row[1]) > 16 * SEGMENT_SIZE:
            yield batch
            batch, size = [], 0
        batch.append(row)
        size += len(row[1])
    if batch:
        yield batch


#: Seconds; beyond an hour nobody waits any more, and drivers and servers have bounds of their own.
_LONGEST: Final = 3600
#: The options that say which store it is; the others say how to get there.
_WHICH: Final = ("schema", "store", "socket", "defaults_file")
#: How PostgreSQL, PgBouncer and MariaDBDialect refuse a connection to a dropped database. libpq gives no error code.
_NO_DATABASE: Final = re.compile(r'database ".*" does not exist|no such database|Unknown database')


def _schema(server: Dialect, url: StorageURL, options: ServerOptions) -> Schema:
    """The tables' version; an opening would migrate them."""
    from sqlalchemy.exc import SQLAlchemyError

    from mosaik.storage.backends.sql import schema

    engine = server.connect(url, options, options.store)
    try:
        with engine.connect() as connection:
            server.enter(connection, url.text())
            return Schema(schema.revision(connection) or "", schema.REVISIONS[-1])
    except SQLAlchemyError as error:
        raise refusal(error, url.text()) from error
    finally:
        engine.dispose()


def _why_missing(server: Dialect, url: StorageURL, options: ServerOptions) -> str:
    """Why the database holds no such store; empty if it does. Takes no lock and writes nothing."""
    from sqlalchemy import inspect, select
    from sqlalchemy.exc import SQLAlchemyError

    from mosaik.storage.backends.sql.schema import stores

    engine = server.connect(url, options, options.store)
    try:
        with engine.connect() as connection:
            try:
                server.enter(connection, url.text())
            except StorageUnavailable:
                return "the schema does not exist"
            if not inspect(connection).has_table(stores.name):
                return f"the table {stores.name} does not exist"
            named = select(stores.c.name).where(stores.c.name == options.store)
            return "" if connection.execute(named).first() else f"{stores.name} has no such row"
    except SQLAlchemyError as error:
        if _NO_DATABASE.search(said(error)):
            return "the database does not exist"
        raise refusal(error, url.text()) from error
    finally:
        engine.dispose()


class ServerPlugin(EnginePlugin[Any]):
    """A plugin for one kind of server. Each node has a store of its own name in the same database.

    Attributes:
        remote: only a whole URL says where it is.

    Args:
        server: makes the `Dialect`, importing the driver.
    """

    remote: Final = True

    def __init__(
        self,
        scheme: str,
        options: type[ServerOptions],
        server: Callable[[], Dialect],
        *,
        drivers: Sequence[str],
        install: str,
    ) -> None:
        def connect(place: Location, chosen: ServerOptions) -> ServerEngine:
            return ServerEngine(server(), place.url, chosen)

        super().__init__(
            scheme,
            options,
            connect,
            layout=Layout.NO_FILES,
            capabilities=frozenset(Capability),
            drivers=("sqlalchemy", "alembic", *drivers),
            install=install,
            schema=lambda place, chosen: _schema(server(), place.url, chosen),
        )
        self._server = server

    def open(self, url: StorageURL, options: Any, *, data_dir: Path | None, peer: bytes) -> Store:
        """See `EnginePlugin.open`; the store is named after the node unless the URL names it."""
        url, options = self._named(url, options, short(peer))
        return super().open(url, options, data_dir=data_dir, peer=peer)

    def probe(self, url: StorageURL, options: Any, *, data_dir: Path | None, peer: bytes) -> Probe:
        """See `EnginePlugin.probe`."""
        from mosaik.storage.store.open import require_driver
        from mosaik.storage.store.pool import is_open

        with require_driver(self, url.text()):
            url, options = self._named(url, options, short(peer))
            # Groups that share a store need no connection each; a pooler may have none to spare.
            missing = (
                "" if is_open(self.address(url)) else _why_missing(self._server(), url, options)
            )
        return Probe(url.text(), missing, watermark=self.watermark_path(url, data_dir))

    def owner(self, url: StorageURL, options: Any, *, data_dir: Path | None) -> bytes:
        """See `EnginePlugin.owner`; the URL has to name the store."""
        from mosaik.storage.store.open import require_driver
        from mosaik.storage.store.ownership import read_owner

        del data_dir
        if not options.store:
            raise ConfigError(
                f"{url} is a database that may hold the stores of many nodes; say which one: ?store=…"
            )
        url, options = self._named(url, options, "")
        with require_driver(self, url.text()):
            engine = ServerEngine(self._server(), url, options, make=False)
        try:
            return read_owner(engine, url.text())
        finally:
            engine.close()

    def watermark_path(self, url: StorageURL, data_dir: Path | None) -> Path | None:
        """See `EnginePlugin.watermark_path`: in the node's data directory, named after the store."""
        if data_dir is None:
            return None
        name = blake2s(self.address(url).encode(), digest_size=8).hexdigest()
        return data_dir / f"{self.scheme}-{name}.watermark"

    def address(self, url: StorageURL) -> str:
        """See `EnginePlugin.address`."""
        query = {name: url.query[name] for name in _WHICH if name in url.query}
        alone = msgspec.structs.replace(url, user="", password="", query=query)
        # No secret is left. What is shown for two names that might be some would be the same.
        return alone.text(password=True)

    def _named(self, url: StorageURL, options: Any, store: str) -> tuple[StorageURL, Any]:
        from mosaik.storage.backends.sql.schema import STORE_NAME

        if not url.path.strip("/"):
            raise ConfigError(
                f"{url.text()!r} names no database; write {self.scheme}://user@host/database"
            )
        name = options.store or store
        if len(name) > STORE_NAME or not name.isprintable():
            raise ConfigError(f"a store's name has at most {STORE_NAME} printable characters")
        if not (1 <= options.timeout <= _LONGEST and options.lock_timeout <= _LONGEST):
            raise ConfigError(
                f"{url}: timeout lies between 1s and {_LONGEST}s, and lock_timeout is at most that long"
            )
        query = {**url.query, "store": name}
        return (
            msgspec.structs.replace(url, query=query),
            msgspec.structs.replace(options, store=name),
        )
