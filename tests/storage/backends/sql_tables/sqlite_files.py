"""Looking into an SQLite file, and running Alembic's commands on it."""

import io
import sqlite3
from contextlib import closing, redirect_stdout
from pathlib import Path
from typing import Any


def query(file: Path, statement: str) -> list[Any]:
    with closing(sqlite3.connect(file)) as connection, connection:
        return connection.execute(statement).fetchall()


def revision(file: Path) -> str:
    [(found,)] = query(file, "SELECT version_num FROM alembic_version")
    return str(found)


def tables(file: Path) -> dict[str, list[Any]]:
    """Return SQLite's description of every table in a database."""
    return {
        name: [
            "WITHOUT ROWID" in sql,
            *query(file, f"PRAGMA table_info({name})"),
            *query(file, f"PRAGMA index_list({name})"),
        ]
        for name, sql in query(file, "SELECT name, sql FROM sqlite_master WHERE type = 'table'")
    }


def alembic(where: Path | str, name: str, *arguments: str, **options: Any) -> str:
    """Run a command on a file or a URL, and return its output."""
    from alembic import command
    from alembic.config import Config

    from mosaik.storage.backends.sql_tables import schema

    with redirect_stdout(io.StringIO()) as output:
        config = Config(stdout=output)
        config.set_main_option("script_location", str(schema.migrations()))
        url = where if isinstance(where, str) else f"sqlite:///{where}"
        config.set_main_option("sqlalchemy.url", url.replace("%", "%%"))
        getattr(command, name)(config, *arguments, **options)
    return output.getvalue()
