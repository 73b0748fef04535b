"""Finds and ends the database session of an open store."""

from typing import Any

from tests.storage.backends.sql.servers import ServerUnderTest, as_engine_store


def session_of(store: Any) -> Any:
    """Return the connection of an open store."""
    return as_engine_store(store)._connection


def kill_session(subject: ServerUnderTest, store: Any) -> None:
    """End the session of an open store from the server's side."""
    session = session_of(store)
    if subject.kind.name == "postgres":
        pid = session.exec_driver_sql("SELECT pg_backend_pid()").scalar()
        subject.execute("SELECT pg_terminate_backend(:pid, 5000)", pid=pid)
    else:
        number = session.exec_driver_sql("SELECT connection_id()").scalar()
        subject.execute(f"KILL {number}")
