"""Run the migrations, for a node that passes in its connection or for the ``alembic`` command."""

from configparser import InterpolationError
from typing import Any

from alembic import context
from alembic.util import CommandError
from sqlalchemy import Connection, NullPool, create_engine

from mosaik.errors import MosaikError
from mosaik.storage import StorageURL, skip_mosaik_tables
from mosaik.storage.backends.sql.mariadb import mariadb
from mosaik.storage.backends.sql.postgres import postgresql
from mosaik.storage.backends.sql_tables import guard
from mosaik.storage.backends.sql_tables.schema import (
    REVISIONS,
    metadata,
    revision,
    sqlite_metadata,
    stores,
    version_table_name,
)
from mosaik.storage.options import read_options
from mosaik.storage.server_url import SERVERS, normalize


def is_own(name: str | None, type_: str, parent_names: object) -> bool:
    if type_ == "table" and str(name).startswith(guard.NAME):  # It belongs to no revision.
        return False
    return type_ != "table" or not skip_mosaik_tables(name, type_, parent_names)


def type_differs(_context: object, _found: object, column: object, *_types: object) -> bool | None:
    """Tell Alembic to ignore the type of the store name's column, whose collation the server chooses.

    For any other column, return None, which leaves the comparison to Alembic.
    """
    return False if column is stores.c.name else None


def configure(dialect: str, **options: Any) -> None:
    # The later revisions of SQLite are in a subdirectory, so that "head" is never one of them on a server.
    context.script.recursive_version_locations = dialect == "sqlite"
    context.configure(
        target_metadata=sqlite_metadata if dialect == "sqlite" else metadata,
        version_table=version_table_name(dialect),
        include_name=is_own,
        compare_type=type_differs,
        **options,
    )


def migrate(connection: Connection) -> None:
    """Migrate within the caller's transaction."""
    configure(connection.dialect.name, connection=connection, transactional_ddl=False)
    context.run_migrations()


def print_sql(dialect: str, schema: str = "") -> None:
    configure(dialect, dialect_name=dialect, literal_binds=True)
    with context.begin_transaction():
        if schema:
            quoted = context.get_context().dialect.identifier_preparer.quote(schema)
            context.execute(f"SET LOCAL search_path = {quoted}")
        if dialect == "mysql":
            context.execute("SET SESSION default_storage_engine = InnoDB")
        context.run_migrations()
        if dialect != "sqlite":
            for statement in guard.script(dialect):
                context.execute(statement)


def run_on_server(url: StorageURL) -> None:
    plugin = postgresql if url.scheme == "postgresql" else mariadb
    options = read_options(url, plugin.options)
    if context.is_offline_mode():
        # MariaDB accepts MySQL's statements, but not the other way around.
        print_sql(url.scheme.replace("mariadb", "mysql"), url.query.get("schema", ""))
        return
    with plugin.migrating(url, options) as connection:
        migrate(connection)
        # A command without a destination, such as `current` or `check`, only reads.
        if "destination_rev" in context.get_context().opts and revision(connection) in REVISIONS:
            guard.add(connection)


def run_command() -> None:
    arguments = context.get_x_argument(as_dictionary=True)
    try:
        text = arguments.get("url") or context.config.get_main_option("sqlalchemy.url", "")
    except InterpolationError:  # Its message quotes the password.
        raise CommandError("write each % of sqlalchemy.url as %%") from None
    backend = text.partition("://")[0].partition("+")[0]
    if backend in SERVERS:
        run_on_server(normalize(StorageURL.parse(text)))
    elif backend != "sqlite":
        raise CommandError(
            "name a PostgreSQL, MariaDB, MySQL or SQLite database, with sqlalchemy.url in alembic.ini or "
            "with -x url=URL"
        )
    elif context.is_offline_mode():
        print_sql(backend)
    else:
        with create_engine(text, poolclass=NullPool).begin() as connection:
            connection.exec_driver_sql("BEGIN IMMEDIATE")  # The driver begins none for DDL.
            migrate(connection)


if "connection" in context.config.attributes:
    migrate(context.config.attributes["connection"])
else:
    try:
        run_command()
    except MosaikError as error:
        raise CommandError(str(error)) from error
