"""A SQLite database as a mosaik state machine. README.md explains it."""

import os
import sqlite3
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec

from mosaik import Digest
from mosaik.machines import ApplyContext, LogId, StateMachine, copies_state

#: Errors of the statement itself, which are equal on all nodes. Others, such as a full disk, are not.
STATEMENT_ERRORS = {
    sqlite3.SQLITE_ERROR,
    sqlite3.SQLITE_AUTH,
    sqlite3.SQLITE_CONSTRAINT,
    sqlite3.SQLITE_MISMATCH,
    sqlite3.SQLITE_TOOBIG,
}
#: Statements that would escape the command's transaction.
DENIED_ACTIONS = {
    sqlite3.SQLITE_ATTACH,
    sqlite3.SQLITE_PRAGMA,
    sqlite3.SQLITE_SAVEPOINT,
    sqlite3.SQLITE_TRANSACTION,
}
#: This machine's own table, state that a restart loses, and functions that differ between nodes.
DENIED_NAMES = {
    *("last_applied", "sqlite_temp_master"),
    *("random", "randomblob", "changes", "total_changes", "last_insert_rowid"),
    *("current_date", "current_time", "current_timestamp"),
}


class Sql(msgspec.Struct, frozen=True):
    """One statement, as a command or a query."""

    text: str
    parameters: tuple[int | float | str | None, ...] = ()


class Result(msgspec.Struct, frozen=True):
    """The rows of a statement, or the error because of which it changed nothing."""

    rows: list[tuple[Any, ...]] = []
    error: str | None = None


class Database(StateMachine[Sql, Sql, Result]):
    """A database file that also records the last command applied to it."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.path = Path(path)
        self.db = self.connect()
        # A power loss may drop the last transactions. mosaik then applies those commands again.
        self.db.executescript("""
            PRAGMA journal_mode = WAL;
            PRAGMA synchronous = NORMAL;
            CREATE TABLE IF NOT EXISTS last_applied (term, log_index, checksum);
        """)
        # A rollback does not undo all that a statement does to its connection. ANALYZE, for one,
        # changes later query plans. So queries get a connection of their own, which cannot write.
        self.reader = self.connect()
        self.reader.execute("PRAGMA query_only = ON")

    def connect(self) -> sqlite3.Connection:
        return sqlite3.connect(self.path, isolation_level=None, check_same_thread=False)

    @property
    def command_type(self) -> Any:
        return Sql

    @property
    def query_type(self) -> Any:
        return Sql

    @property
    def result_type(self) -> Any:
        return Result

    def signature(self) -> Digest:
        return Digest("example.Database.1")

    def last_applied(self) -> LogId | None:
        row = self.db.execute("SELECT * FROM last_applied").fetchone()
        return LogId(*row) if row else None

    def apply(self, command: Sql, context: ApplyContext) -> Result:
        with self.db:  # The statement and its log id are committed together.
            self.db.execute("BEGIN")
            result = self.run(self.db, command, STATEMENT_ERRORS)
            if result.error is not None:
                self.db.rollback()
                self.db.execute("BEGIN")
            self.db.execute("DELETE FROM last_applied")
            self.db.execute("INSERT INTO last_applied VALUES (?, ?, ?)", context.log_id)
        return result

    def query(self, query: Sql) -> Result:
        return self.run(self.reader, query, {*STATEMENT_ERRORS, sqlite3.SQLITE_READONLY})

    def run(self, db: sqlite3.Connection, sql: Sql, expected: set[int]) -> Result:
        db.set_authorizer(authorize)
        try:
            return Result(db.execute(sql.text, sql.parameters).fetchall())
        except (sqlite3.Error, OverflowError, ValueError) as error:
            code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR)
            if code & 0xFF not in expected:
                raise  # This stops the group on this node only.
            return Result(error=str(error))
        finally:
            db.set_authorizer(None)

    def reset(self) -> None:
        with closing(sqlite3.connect(":memory:")) as empty:
            empty.execute("CREATE TABLE last_applied (term, log_index, checksum)")
            empty.backup(self.db)

    @copies_state
    def snapshot(self) -> Iterable[bytes]:
        copy = self.path.with_suffix(".snapshot")
        with closing(self.connect()) as reader:
            # On the event loop: begin a read transaction, which does not see later commands.
            reader.execute("BEGIN")
            reader.execute("SELECT * FROM last_applied").fetchall()
            yield b""
            # On a worker thread: copy what that transaction sees.
            copy.unlink(missing_ok=True)
            with closing(sqlite3.connect(copy)) as target:
                reader.backup(target)
        with copy.open("rb") as file:
            copy.unlink()
            while chunk := file.read(256 * 1024):
                yield chunk

    def restore(self, chunks: Iterable[bytes]) -> None:
        copy = self.path.with_suffix(".restore")
        with copy.open("wb") as file:
            file.writelines(chunks)
        with closing(sqlite3.connect(copy)) as source:
            source.backup(self.db)  # One transaction, so a crash leaves the old or the new state.
        copy.unlink()


def authorize(action: int, first: str | None, second: str | None, *_: str | None) -> int:
    """Tell SQLite whether a statement may perform an action on the objects with these names."""
    is_denied = action in DENIED_ACTIONS or first in DENIED_NAMES or second in DENIED_NAMES
    return sqlite3.SQLITE_DENY if is_denied else sqlite3.SQLITE_OK


def from_environment() -> Database:
    """Open the file that the variable DATABASE names. This is the factory for `mosaik node`."""
    return Database(os.environ["DATABASE"])
