"""The SQLite backend.

Theory of operation
-------------------
The engine uses one persistent connection. Statements are SQLAlchemy Core expressions that are
compiled once and then run directly on the driver's cursor, because SQLAlchemy's overhead per
statement would exceed the cost of the write. Transactions are explicit (``BEGIN IMMEDIATE``),
because the driver's implicit ones start at other times. The usual commit, which only stores one
segment, is a single statement, which SQLite runs as a transaction of its own. Every statement saved
is also one wait less for the GIL.

SQLite syncs its write-ahead log (WAL) on every commit only with ``synchronous=FULL``. The engine
sets that and ``journal_mode=WAL``, and reads both back. After a crash, the WAL's content may be
only in the page cache. So the engine checkpoints it into the database file, which rewrites and
syncs it, before anything is served. Frames that the checkpoint would drop are saved first; see
`mosaik.storage.backends.sql.sqlite_wal`.

When the WAL has grown large, the next commit checkpoints it. SQLite's automatic checkpoints are
disabled, because they hide write and sync errors.

The pages of pruned entries are reused, and the file never shrinks. A prune needs space in the WAL. So
when the disk is nearly full, every commit starts with an empty WAL, and segments may not grow the
database file into the reserve.

The connection holds SQLite's exclusive lock. This keeps other writers out, and avoids the
shared-memory index, whose state could differ from the disk's.
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Generator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from mosaik._util.fs import rewrite_and_sync, sync_directory
from mosaik.errors import CorruptEntry, StorageError, StorageFull, StorageLocked, StorageUnavailable
from mosaik.storage.backends.free_space import FreeSpace, segment_bytes
from mosaik.storage.backends.sql.sqlite_wal import SavedWal, require_database
from mosaik.storage.contract import Capability, Description
from mosaik.storage.engine import Change, Layout, Location
from mosaik.storage.plugin import EnginePlugin

if TYPE_CHECKING:
    from sqlalchemy import Connection
    from sqlalchemy.sql.expression import ClauseElement


_CAPABILITIES: Final = frozenset(Capability)
_NEED_SYNC: Final = {Capability.POWER_SAFE, Capability.SYNC_FAILURE_SAFE}
#: In bytes. Large segments are about 10% cheaper to write than with SQLite's default of 4096.
_PAGE_SIZE: Final = 8192
#: The approximate WAL size, in bytes, that triggers a checkpoint. It bounds the work of the next
#: open.
_CHECKPOINT_BYTES: Final = 4 << 20
#: A WAL that one large transaction has grown beyond this many bytes is cut back to it.
_WAL_LIMIT: Final = 2 * _CHECKPOINT_BYTES
#: An estimate of the WAL bytes that deleting a segment takes.
_DELETION_BYTES: Final = 1024
#: A ``max_page_count`` that is no limit. SQLite lowers it to the highest that it supports.
_MAX_PAGES: Final = (1 << 32) - 2
_SYNCHRONOUS: Final = {0: "OFF", 1: "NORMAL", 2: "FULL", 3: "EXTRA"}
_REPORTED: Final = ("locking_mode", "page_size")
_WAL_CORRUPT: Final = (
    "SQLite's write-ahead log is corrupt before its end, and the data there had been "
    "acknowledged (it may include a vote); restore the store from a backup, or remove it "
    "and its sidecar files and run `mosaik log reset --data-dir DIR` so that this node "
    "joins as a new replica"
)
#: The largest index that fits into SQLite's signed integers.
_MAX_INDEX: Final = (1 << 63) - 1


class SqliteOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Options of a ``sqlite://`` URL, which has none."""


#: This stays below the limit of 999 parameters that older versions of SQLite have.
_ROWS_PER_INSERT: Final = 256


class _Statement:
    """A precompiled statement that runs on the driver's cursor."""

    __slots__ = ("_names", "_text")

    def __init__(self, statement: ClauseElement, connection: Connection) -> None:
        from sqlalchemy.sql.compiler import SQLCompiler

        compiled = statement.compile(dialect=connection.dialect)
        assert isinstance(compiled, SQLCompiler)  # true for everything except DDL
        self._text: str = str(compiled)
        # A literal in the expression, such as a limit, becomes a parameter with a fixed value.
        fixed: Mapping[str, Any] = compiled.params  # pyright: ignore[reportUnknownMemberType]
        self._names = [(name, fixed[name]) for name in compiled.positiontup or ()]

    def run(self, cursor: sqlite3.Cursor, values: Mapping[str, Any]) -> sqlite3.Cursor:
        return cursor.execute(
            self._text, [values.get(name, default) for name, default in self._names]
        )

    def insert_all(self, cursor: sqlite3.Cursor, rows: Sequence[Mapping[str, Any]]) -> None:
        """Run an INSERT for many rows with few statements, each of which must regain the GIL."""
        placeholders = "," + self._text[self._text.rindex("(") :]
        for start in range(0, len(rows), _ROWS_PER_INSERT):
            chunk = rows[start : start + _ROWS_PER_INSERT]
            values = [row[name] for row in chunk for name, _ in self._names]
            cursor.execute(self._text + placeholders * (len(chunk) - 1), values)


class _Statements:
    def __init__(self, connection: Connection) -> None:
        from sqlalchemy import insert, select

        from mosaik.storage.backends.sql import schema

        self.put_segment = _Statement(insert(schema.rows).prefix_with("OR REPLACE"), connection)
        self.put_meta = _Statement(insert(schema.meta).prefix_with("OR REPLACE"), connection)
        self.delete_meta = _Statement(schema.delete_meta, connection)
        self.delete_segments = _Statement(schema.delete_segments, connection)
        self.logs = _Statement(select(schema.meta.c.log), connection)
        self.meta = _Statement(schema.select_meta, connection)
        self.rows = _Statement(schema.select_segments_from, connection)
        self.last_segment = _Statement(schema.select_last_segment, connection)


class SqliteEngine:
    """An `Engine` on the SQLite database file ``path``."""

    def __init__(self, path: Path, url: str) -> None:
        from sqlalchemy import create_engine
        from sqlalchemy.pool import StaticPool

        from mosaik.storage.backends.sql import schema

        self._url = url
        self._path = path
        self._is_open = True
        self._wal_bytes = 0
        self._space = FreeSpace(path.parent)
        self._is_limited = False
        self._is_first_commit = True
        self._saved_copy = SavedWal(path)
        self._saved_copy.restore()
        require_database(path, url)
        _create_file(path, url)
        rewrite_and_sync(path.with_name(path.name + "-wal"))
        self._saved_copy.create()
        self._engine = create_engine(
            "sqlite+pysqlite://", creator=lambda: _connect_driver(path), poolclass=StaticPool
        )
        try:
            with self._translate_errors():
                self._connection = self._engine.connect()
                driver = self._connection.connection.driver_connection
                assert isinstance(driver, sqlite3.Connection)  # pysqlite is the sqlite3 module
                self._driver = driver
                self._cursor = driver.cursor()
                self._configure()
                valid_frames = _count_valid_frames(self._cursor)
                self._saved_copy.keep_if_needed(valid_frames)
                if self._saved_copy.proves_loss(valid_frames):
                    raise CorruptEntry(0, _WAL_CORRUPT, url=url)
                self._cursor.execute("BEGIN IMMEDIATE")
                schema.ensure(self._connection, url)
                self._cursor.execute("COMMIT")
                self._saved_copy.archive_if_stale()
            sync_directory(path.parent)
            self._statements = _Statements(self._connection)
        except BaseException:  # close the connection on any failure
            self.close()
            raise

    def _configure(self) -> None:
        """Apply the settings that durability depends on, and verify them by reading them back."""
        run = self._cursor.execute
        run(f"PRAGMA page_size={_PAGE_SIZE}")  # affects only a new file
        run("PRAGMA locking_mode=EXCLUSIVE")
        mode = run("PRAGMA journal_mode=WAL").fetchone()[0]
        run("PRAGMA synchronous=FULL")
        run("PRAGMA wal_autocheckpoint=0")
        run(f"PRAGMA journal_size_limit={_WAL_LIMIT}")
        run("PRAGMA secure_delete=OFF")  # some distributions enable it by default
        level = _SYNCHRONOUS[run("PRAGMA synchronous").fetchone()[0]]
        if mode != "wal" or level != "FULL":
            raise StorageUnavailable(
                f"SQLite uses journal_mode={mode}, synchronous={level} instead of WAL and "
                "FULL; put the store on a local file system",
                url=self._url,
            )

    @contextmanager
    def _translate_errors(self) -> Generator[None]:
        try:
            yield
        except StorageError:
            raise
        except Exception as error:  # SQLAlchemy wraps the driver's errors in its own types
            cause = error.__cause__ if isinstance(error.__cause__, sqlite3.Error) else error
            if not isinstance(cause, sqlite3.Error):
                raise
            raise self._translate(cause) from error

    def _translate(self, error: sqlite3.Error) -> StorageError:
        code = getattr(error, "sqlite_errorcode", 0) & 0xFF
        if code in {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}:
            return CorruptEntry(0, f"SQLite reports corruption: {error}", url=self._url)
        if code in {sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED}:
            return StorageLocked("another program has the database open", url=self._url)
        if code == sqlite3.SQLITE_FULL:
            return StorageFull("the disk is full", url=self._url)
        return StorageUnavailable(f"SQLite: {error}", url=self._url)

    @property
    def has_saved_copy(self) -> bool:
        return self._saved_copy.exists

    def discard_saved_copy(self) -> None:
        self._saved_copy.discard()

    def sync(self) -> None:
        """Checkpoint the WAL, which writes its content into the database file and syncs that."""
        with self._translate_errors():
            busy, pages, done = self._cursor.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
        if busy:
            raise StorageLocked(
                "the write-ahead log could not be checkpointed, because another "
                "connection is reading it",
                url=self._url,
            )
        if pages != done:
            raise StorageUnavailable(
                f"only {done} of {pages} pages of the write-ahead log could be checkpointed",
                url=self._url,
            )

    def logs(self) -> list[bytes]:
        with self._translate_errors():
            return [row[0] for row in self._statements.logs.run(self._cursor, {}).fetchall()]

    def meta(self, log: bytes) -> bytes | None:
        with self._translate_errors():
            row = self._statements.meta.run(self._cursor, {"log_": log}).fetchone()
        return row[0] if row is not None else None

    def segments(self, log: bytes, first: int, last: int, limit: int) -> list[tuple[int, bytes]]:
        found: list[tuple[int, bytes]] = []
        size = 0
        values = {"log_": log, "first_": min(first, _MAX_INDEX)}
        with self._translate_errors(), closing(self._driver.cursor()) as cursor:
            for start, blob in self._statements.rows.run(cursor, values):
                if found and (start > last or size >= limit):
                    break
                found.append((start, blob))
                size += len(blob)
        return found

    def last_segment(self, log: bytes) -> tuple[int, bytes] | None:
        with self._translate_errors():
            row = self._statements.last_segment.run(self._cursor, {"log_": log}).fetchone()
        return (row[0], row[1]) if row is not None else None

    def commit(self, changes: Sequence[Change]) -> None:
        cursor = self._cursor
        if self._is_first_commit:  # only opening saves a copy
            self._saved_copy.archive()
            self._is_first_commit = False
        # An estimate: each change writes a table page, an index page, and overflow pages for its
        # segments.
        added = segment_bytes(changes)
        size = added + 2 * _PAGE_SIZE * len(changes)
        # The data is written twice: to the WAL now, and to the database file at the checkpoint.
        is_tight = not self._space.take(2 * size, pending=self._wal_bytes)
        if is_tight or self._wal_bytes >= _CHECKPOINT_BYTES:
            self._checkpoint()
        self._limit_growth(is_tight and added > 0)
        self._wal_bytes += size
        is_explicit = not _is_one_insert(changes)
        if is_explicit:
            cursor.execute("BEGIN IMMEDIATE")
        try:
            self._apply_all(cursor, changes)
            if is_explicit:
                cursor.execute("COMMIT")
        except sqlite3.Error as error:
            # On a full disk, the commit frame, which is the last one, was not written. The frames
            # before it have no effect, and the next transaction overwrites them. (This relies on
            # psow; see `_connect_driver`.) After any other error, above all a failed sync, the
            # state on disk is unknown.
            if self._driver.in_transaction:
                cursor.execute("ROLLBACK")
            if _is_full(error):
                raise self._translate(error) from error
            raise

    def _limit_growth(self, is_limited: bool) -> None:
        """Keep the database file from growing into the reserve, or lift that limit."""
        if is_limited:
            spare = max(0, self._space.spare()) // 2  # The WAL may need the other half.
            pages = self._pragma("page_count") + spare // self._pragma("page_size")
            self._pragma(f"max_page_count={pages}")
        elif self._is_limited:
            self._pragma(f"max_page_count={_MAX_PAGES}")
        self._is_limited = is_limited

    def _checkpoint(self) -> None:
        """Checkpoint the WAL. If the disk is too full for that, the WAL keeps growing until the next
        attempt.
        """
        self._wal_bytes = 0
        try:
            self._cursor.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()
        except sqlite3.Error as error:
            if not _is_full(error):
                raise

    def _apply_all(self, cursor: sqlite3.Cursor, changes: Sequence[Change]) -> None:
        """Apply changes in order, or insert all their rows together if they concern different logs."""
        if len(changes) == 1 or len({change.log for change in changes}) < len(changes):
            for change in changes:
                self._apply(cursor, change)
            return
        segments: list[dict[str, Any]] = []
        records: list[dict[str, Any]] = []
        for change in changes:
            log = change.log
            self._delete(cursor, change)
            segments += [{"log": log, "first": at, "entries": blob} for at, blob in change.segments]
            if change.meta:
                records.append({"log": log, "record": change.meta})
        self._statements.put_segment.insert_all(cursor, segments)
        self._statements.put_meta.insert_all(cursor, records)

    def _delete(self, cursor: sqlite3.Cursor, change: Change) -> None:
        statements = self._statements
        log = change.log
        if change.drop:
            statements.delete_segments.run(cursor, {"log_": log, "first_": 0, "last_": _MAX_INDEX})
        if change.delete_from is not None and change.delete_from <= _MAX_INDEX:
            values = {"log_": log, "first_": change.delete_from, "last_": _MAX_INDEX}
            statements.delete_segments.run(cursor, values)
        if change.delete_below:
            values = {"log_": log, "first_": 0, "last_": min(change.delete_below - 1, _MAX_INDEX)}
            deleted = statements.delete_segments.run(cursor, values).rowcount
            self._wal_bytes += deleted * _DELETION_BYTES
        if change.meta is not None and not change.meta:
            statements.delete_meta.run(cursor, {"log_": log})

    def _apply(self, cursor: sqlite3.Cursor, change: Change) -> None:
        statements, log = self._statements, change.log
        self._delete(cursor, change)
        for first, blob in change.segments:
            statements.put_segment.run(cursor, {"log": log, "first": first, "entries": blob})
        if change.meta:
            statements.put_meta.run(cursor, {"log": log, "record": change.meta})

    def describe(self) -> Description:
        with self._translate_errors():
            mode, level = self._pragma("journal_mode"), _SYNCHRONOUS[self._pragma("synchronous")]
            reported = {name: str(self._pragma(name)) for name in _REPORTED}
        full = mode == "wal" and level in {"FULL", "EXTRA"}
        return Description(
            url=self._url,
            engine=f"SQLite {sqlite3.sqlite_version}",
            capabilities=_CAPABILITIES if full else _CAPABILITIES - _NEED_SYNC,
            settings={"journal_mode": str(mode), "synchronous": level, **reported},
        )

    def _pragma(self, name: str) -> Any:
        return self._cursor.execute(f"PRAGMA {name}").fetchone()[0]

    def close(self) -> None:
        if not self._is_open:
            return
        self._is_open = False
        if hasattr(self, "_cursor"):
            # The cursor may hold a failed statement, which would keep the database open and locked
            # after the connection is closed.
            self._cursor.close()
        # Closing the last connection checkpoints the WAL and deletes it.
        if hasattr(self, "_connection"):
            self._connection.close()
        self._engine.dispose()
        self._saved_copy.restore()


def _is_full(error: sqlite3.Error) -> bool:
    return getattr(error, "sqlite_errorcode", 0) & 0xFF == sqlite3.SQLITE_FULL


def _is_one_insert(changes: Sequence[Change]) -> bool:
    if len(changes) != 1 or len(changes[0].segments) != 1:
        return False
    return changes[0] == Change(log=changes[0].log, segments=changes[0].segments)


def _connect_driver(path: Path) -> sqlite3.Connection:
    # With psow (powersafe overwrite), SQLite writes no padding frames after the commit frame, so a
    # "disk full" error always means that nothing was committed. It is the default in most builds.
    return sqlite3.connect(
        f"{path.as_uri()}?psow=1",
        uri=True,
        isolation_level=None,
        # One thread opens the store and another writes to it, but never both at once.
        check_same_thread=False,
        timeout=0.0,
    )


def _count_valid_frames(cursor: sqlite3.Cursor) -> int:
    """Return the number of valid frames in the WAL. They are checkpointed, but the WAL is not modified."""
    cursor.execute("PRAGMA schema_version").fetchone()  # the first read replays the WAL
    frames: int = cursor.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()[1]
    return frames


def _create_file(path: Path, url: str) -> None:
    """Create the database file with mode 0600, which SQLite also applies to its sidecar files."""
    try:
        os.close(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))
    except OSError as error:
        raise StorageUnavailable(
            f"{path} cannot be written: {error.strerror}; make it writable by this user, "
            "or use another path",
            url=url,
        ) from error


def _connect(location: Location, _options: SqliteOptions) -> SqliteEngine:
    assert location.path is not None
    return SqliteEngine(location.path, location.url.text())


sqlite: Final = EnginePlugin(
    "sqlite",
    SqliteOptions,
    _connect,
    layout=Layout.FILE,
    capabilities=_CAPABILITIES,
    drivers=("sqlalchemy", "alembic"),
    install="pip install 'mosaik-raft[sql]'",
    suffix=".db",
)
