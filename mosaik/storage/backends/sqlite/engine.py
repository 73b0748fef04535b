"""The SQLite backend.

Theory of operation
-------------------
The engine uses one persistent connection of the `sqlite3` module. SQLAlchemy and Alembic take longer
to import than the rest of a node, so they are loaded only to migrate a database. A test checks that
the tables here are those of the migrations. Transactions are explicit (``BEGIN IMMEDIATE``),
because the driver's implicit ones start at other times. The usual commit, which only stores
segments, is a single statement, which SQLite runs as a transaction of its own. Every statement saved
is also one wait less for the GIL.

SQLite syncs its write-ahead log (WAL) on every commit only with ``synchronous=FULL``. The engine
sets that and ``journal_mode=WAL``, and reads both back. After a crash, the WAL's content may be
only in the page cache. So the engine checkpoints it into the database file, which rewrites and
syncs it, before anything is served. Frames that the checkpoint would drop are saved first; see
`mosaik.storage.backends.sqlite.wal`. A WAL of another state than the database is refused; see
`mosaik.storage.backends.sqlite.preflight`.

When the WAL has grown large, the next commit checkpoints it. SQLite's automatic checkpoints are
disabled, because they hide write and sync errors.

The pages of pruned entries are reused, and only a rewrite shrinks the file. A prune needs space in the
WAL. So when the disk is nearly full, every commit starts with an empty WAL, and segments may not grow
the database file into the reserve.

The connection holds SQLite's exclusive lock. This keeps other writers out, and avoids the
shared-memory index, whose state could differ from the disk's. An `EngineLock` makes it last: a program
that got in would delete the WAL when it closes the database.
"""

import os
import sqlite3
from collections.abc import Generator, Sequence
from contextlib import closing, contextmanager
from itertools import chain
from pathlib import Path
from typing import Any, Final

import msgspec

from mosaik._system.file_lock import EngineLock
from mosaik._system.files import open_file
from mosaik._system.syncs import NEEDS_FULL_SYNC, rewrite_and_sync, sync_directory
from mosaik.errors import CorruptEntry, StorageError, StorageFull, StorageLocked, StorageUnavailable
from mosaik.storage.backends.free_space import FreeSpace, segment_bytes
from mosaik.storage.backends.sql_tables.appends import ROWS_PER_INSERT, appended_rows
from mosaik.storage.backends.sqlite.preflight import mismatched, require_matching_wal
from mosaik.storage.backends.sqlite.wal import SavedWal, require_database
from mosaik.storage.contract import Description
from mosaik.storage.engine import Change, Layout, Location
from mosaik.storage.framework.open import unavailable
from mosaik.storage.guarantees import WITH_SYNC, WITHOUT_SYNC
from mosaik.storage.plugin import EnginePlugin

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
#: The offset and length of the bytes that every reader locks: SHARED_FIRST and SHARED_SIZE in os.h.
_READER_BYTES: Final = (0x40000002, 510)
_SYNCHRONOUS: Final = {0: "OFF", 1: "NORMAL", 2: "FULL", 3: "EXTRA"}
_NO_TEMPORARY_FILE: Final = (sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_IOERR_GETTEMPPATH)
_REPORTED: Final = ("locking_mode", "page_size")
_WAL_CORRUPT: Final = (
    "SQLite's write-ahead log is corrupt before its end, and the data there had been "
    "acknowledged (it may include a vote); restore the store from a backup, or remove it "
    "and its sidecar files and run `mosaik log reset --data-dir DIR` so that this node "
    "joins as a new replica"
)
#: The largest index that fits into SQLite's signed integers.
_MAX_INDEX: Final = (1 << 63) - 1

#: The newest of `schema.REVISIONS`, and the statements that create it.
_REVISION: Final = "0003"
_TABLES: Final = (
    """CREATE TABLE mosaik_rows (
        log BLOB NOT NULL, first INTEGER NOT NULL, entries BLOB NOT NULL, PRIMARY KEY (log, first)
    )""",
    """CREATE TABLE mosaik_meta (
        log BLOB NOT NULL PRIMARY KEY, record BLOB NOT NULL
    ) WITHOUT ROWID""",
    """CREATE TABLE mosaik_stores (
        number INTEGER NOT NULL PRIMARY KEY,
        name VARCHAR(128) NOT NULL UNIQUE,
        epoch BIGINT NOT NULL,
        written BIGINT NOT NULL DEFAULT '0'
    )""",
    "CREATE TABLE alembic_version (version_num VARCHAR(32) NOT NULL PRIMARY KEY)",
)
_PUT_SEGMENTS: Final = "INSERT OR REPLACE INTO mosaik_rows (log, first, entries) VALUES "
_PUT_SEGMENT: Final = _PUT_SEGMENTS + "(?,?,?)"
_PUT_RECORDS: Final = "INSERT OR REPLACE INTO mosaik_meta (log, record) VALUES "
_DELETE_SEGMENTS: Final = "DELETE FROM mosaik_rows WHERE log = ? AND first BETWEEN ? AND ?"
#: The segment that may hold an index, and all later ones.
_SEGMENTS_FROM: Final = """
    SELECT first, entries FROM mosaik_rows WHERE log = :log AND first >= (
        SELECT coalesce(max(first), :first) FROM mosaik_rows WHERE log = :log AND first <= :first
    ) ORDER BY first"""
_LAST_SEGMENT: Final = (
    "SELECT first, entries FROM mosaik_rows WHERE log = ? ORDER BY first DESC LIMIT 1"
)


class SqliteOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Options of a ``sqlite://`` URL, which has none."""


class SqliteEngine:
    """An `Engine` on the SQLite database file ``path``."""

    def __init__(self, path: Path, url: str) -> None:
        self._url = url
        self._path = path
        self._is_open = True
        self._lock = EngineLock()
        self._wal_bytes = 0
        self._space = FreeSpace(path.parent)
        self._is_limited = False
        self._is_first_commit = True
        self._saved_copy = SavedWal(path)
        self._saved_copy.restore()
        require_database(path, url)
        _create_file(path, url)
        rewrite_and_sync(path.with_name(path.name + "-wal"))
        is_new = not path.stat().st_size
        self._check_neighbours()
        self._saved_copy.create()
        try:
            with self._translate_errors():
                self._driver = _connect_driver(path)
                self._cursor = self._driver.cursor()
                self._configure()
                self._lock.take_over(path, *_READER_BYTES, exclusive=True)
                valid_frames = _count_valid_frames(self._cursor)
                self._require_wal(is_new)
                self._saved_copy.keep_if_needed(valid_frames)
                if self._saved_copy.proves_loss(valid_frames):
                    raise CorruptEntry(0, _WAL_CORRUPT, url=url)
                self._ensure_schema()
                self._saved_copy.archive_if_stale()
            sync_directory(path.parent)
        except BaseException:  # close the connection on any failure
            self.close()
            raise

    def _check_neighbours(self) -> None:
        """Refuse a journal or a WAL with which SQLite would overwrite a database of another state."""
        path = self._path
        if not (size := path.stat().st_size):
            return
        journal = path.with_name(f"{path.name}-journal")
        if journal.exists() and journal.stat().st_size:
            if size <= _PAGE_SIZE:
                return  # The creation was interrupted. A store has no rollback journal after that.
            raise mismatched(path, "journal", self._url)
        self._saved_copy.create()
        if not self._saved_copy.exists:
            return
        try:
            with self._translate_errors():
                require_matching_wal(path, path.with_name(f"{path.name}.watermark"), self._url)
        except BaseException:  # A copy would bring back the WAL that the operator has moved aside.
            self._saved_copy.restore()
            self._saved_copy.discard()
            raise
        self._saved_copy.restore()

    def _require_wal(self, is_new: bool) -> None:
        """Refuse a library that confirms the settings without following them."""
        if self._saved_copy.original.exists():
            return
        self.close()
        if is_new:  # SQLite could not read what that library has written.
            os.truncate(self._path, 0)
        raise StorageUnavailable(
            "the SQLite library of this process confirms journal_mode=WAL, but keeps no write-ahead "
            "log. A package such as doltlite may have replaced it; use another backend, such as "
            "lmdb, or run the node in a process without that package",
            url=self._url,
        )

    def _configure(self) -> None:
        """Apply the settings that durability depends on, and verify them by reading them back."""
        run = self._cursor.execute
        run(f"PRAGMA page_size={_PAGE_SIZE}")  # affects only a new file
        run("PRAGMA fullfsync=ON")  # affects only macOS, and covers checkpoints too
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

    def _ensure_schema(self) -> None:
        """Create the tables in an empty database, or bring another one to the current revision."""
        run = self._cursor.execute
        run("BEGIN IMMEDIATE")
        names = [name for (name,) in run("SELECT name FROM sqlite_master").fetchall()]
        if not names:
            for statement in _TABLES:
                run(statement)
            run("INSERT INTO alembic_version VALUES (?)", (_REVISION,))
        has_revision = not names or "alembic_version" in names
        found = run("SELECT version_num FROM alembic_version").fetchall() if has_revision else []
        run("COMMIT")
        if found != [(_REVISION,)]:
            _migrate(self._driver, self._url)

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
        return unavailable(f"SQLite: {error}", self._url)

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
            return [log for (log,) in self._cursor.execute("SELECT log FROM mosaik_meta")]

    def meta(self, log: bytes) -> bytes | None:
        with self._translate_errors():
            row = self._cursor.execute(
                "SELECT record FROM mosaik_meta WHERE log = ?", (log,)
            ).fetchone()
        return row[0] if row is not None else None

    def segments(self, log: bytes, first: int, last: int, limit: int) -> list[tuple[int, bytes]]:
        found: list[tuple[int, bytes]] = []
        size = 0
        values = {"log": log, "first": min(first, _MAX_INDEX)}
        with self._translate_errors(), closing(self._driver.cursor()) as cursor:
            for start, blob in cursor.execute(_SEGMENTS_FROM, values):
                if found and (start > last or size >= limit):
                    break
                found.append((start, blob))
                size += len(blob)
        return found

    def last_segment(self, log: bytes) -> tuple[int, bytes] | None:
        with self._translate_errors():
            row = self._cursor.execute(_LAST_SEGMENT, (log,)).fetchone()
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
        if is_tight or self._is_limited:
            self._limit_growth(is_tight and added > 0)
        self._wal_bytes += size
        rows = appended_rows(changes)
        if not rows:
            cursor.execute("BEGIN IMMEDIATE")
        try:
            if len(rows) == 1:
                cursor.execute(_PUT_SEGMENT, rows[0])
            elif rows:
                _insert(cursor, _PUT_SEGMENTS, rows)
            else:
                self._apply_all(cursor, changes)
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
        """Apply changes in order. If they concern different logs, insert all their rows together."""
        if len(changes) > 1 and len({change.log for change in changes}) < len(changes):
            for change in changes:
                self._apply_all(cursor, [change])
            return
        segments: list[tuple[object, ...]] = []
        records: list[tuple[object, ...]] = []
        for change in changes:
            self._delete(cursor, change)
            for first, blob in change.segments:
                segments.append((change.log, first, blob))
            if change.meta:
                records.append((change.log, change.meta))
        if segments:
            _insert(cursor, _PUT_SEGMENTS, segments)
        if records:
            _insert(cursor, _PUT_RECORDS, records)

    def _delete(self, cursor: sqlite3.Cursor, change: Change) -> None:
        log = change.log
        if change.drop:
            cursor.execute(_DELETE_SEGMENTS, (log, 0, _MAX_INDEX))
        if change.delete_from is not None and change.delete_from <= _MAX_INDEX:
            cursor.execute(_DELETE_SEGMENTS, (log, change.delete_from, _MAX_INDEX))
        if change.delete_below:
            cursor.execute(_DELETE_SEGMENTS, (log, 0, min(change.delete_below - 1, _MAX_INDEX)))
            self._wal_bytes += cursor.rowcount * _DELETION_BYTES
        if change.meta is not None and not change.meta:
            cursor.execute("DELETE FROM mosaik_meta WHERE log = ?", (log,))

    def rewrite(self) -> None:
        """Rebuild every page with VACUUM, which is one transaction, and empty the WAL."""
        self._saved_copy.archive()
        pages = self._pragma("page_count") - self._pragma("freelist_count")
        # One copy is in a temporary file, and one in the WAL.
        self._space.require_for_rewrite(2 * pages * self._pragma("page_size"), self._url)
        # After a crash, a WAL that both deletes a log and cuts the file would be refused as stale.
        self.sync()
        try:
            self._cursor.execute("VACUUM")
        except sqlite3.Error as error:
            if not (_is_full(error) or error.sqlite_errorcode in _NO_TEMPORARY_FILE):
                raise
            raise StorageFull(
                f"SQLite has no room for a copy of the log: {error}; free some space, or set "
                "SQLITE_TMPDIR to a writable directory",
                url=self._url,
            ) from error
        self.sync()
        self._wal_bytes = 0

    def files(self) -> dict[Path, bool]:
        return {self._path: True, self._saved_copy.original: False}

    def refresh(self) -> None:
        self._cursor.execute("PRAGMA shrink_memory")

    def describe(self) -> Description:
        with self._translate_errors():
            mode, level = self._pragma("journal_mode"), _SYNCHRONOUS[self._pragma("synchronous")]
            reported = {name: str(self._pragma(name)) for name in _REPORTED}
            full = mode == "wal" and level in {"FULL", "EXTRA"}
            if NEEDS_FULL_SYNC:
                reported["fullfsync"] = str(self._pragma("fullfsync"))
                # Apple's own build of SQLite answers that setting with a mere write barrier.
                build = self._cursor.execute("SELECT sqlite_source_id()").fetchone()[0]
                full = full and reported["fullfsync"] == "1" and not build.endswith("aapl")
        return Description(
            url=self._url,
            engine=f"SQLite {sqlite3.sqlite_version}",
            capabilities=WITH_SYNC if full else WITHOUT_SYNC,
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
            self._driver.close()  # This checkpoints the WAL and deletes it.
        self._lock.release()
        self._saved_copy.restore()


def _is_full(error: sqlite3.Error) -> bool:
    return getattr(error, "sqlite_errorcode", 0) & 0xFF == sqlite3.SQLITE_FULL


def _insert(cursor: sqlite3.Cursor, statement: str, rows: Sequence[tuple[object, ...]]) -> None:
    """Insert many rows with few statements, each of which must regain the GIL."""
    placeholders = f"({','.join('?' * len(rows[0]))})"
    for start in range(0, len(rows), ROWS_PER_INSERT):
        chunk = rows[start : start + ROWS_PER_INSERT]
        cursor.execute(statement + ",".join([placeholders] * len(chunk)), [*chain(*chunk)])


def _migrate(driver: sqlite3.Connection, url: str) -> None:
    """Run `schema.ensure` in one transaction, and leave the connection open."""
    try:
        from sqlalchemy import StaticPool, create_engine

        from mosaik.storage.backends.sql_tables import schema

        engine = create_engine("sqlite+pysqlite://", creator=lambda: driver, poolclass=StaticPool)
        with engine.begin() as connection:
            driver.execute("BEGIN IMMEDIATE")
            schema.ensure(connection, url)
    except ImportError as error:
        raise StorageUnavailable(
            f"the database does not have schema {_REVISION}, and a migration needs {error.name}; "
            "run: pip install 'mosaik-raft[sql]'",
            url=url,
        ) from error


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
        os.close(open_file(path, os.O_RDWR | os.O_CREAT, 0o600))
    except OSError as error:
        raise StorageUnavailable(
            f"{path} cannot be written: {error.strerror}; make it writable by this user, "
            "or use another path",
            url=url,
        ) from error


def _connect(location: Location, _options: SqliteOptions) -> SqliteEngine:
    assert location.path is not None
    return SqliteEngine(location.path, location.url.text())


plugin: Final = EnginePlugin(
    "sqlite",
    SqliteOptions,
    _connect,
    layout=Layout.FILE,
    capabilities=WITH_SYNC,
    suffix=".db",
)
