"""The guard: objects that depend on a server's tables, so that ``DROP TABLE`` fails.

In a shared database, Alembic's autogenerate proposes to drop every table that the application's models
lack. It drops them in any order, each after its indexes, and only PostgreSQL rolls that back. So each of
those statements must fail, whichever comes first.

On PostgreSQL the guard is a view, which Alembic does not see. On MariaDB and MySQL only a foreign key keeps
a table. There each of mosaik's tables gets an empty table that refers to it. Those also refer to each other
in a ring, so that none of them can be dropped first. One table with all four keys would not do: MySQL locks
each table that a new key refers to, and locking two at once deadlocks with the writes of running nodes.

No read or write of a store involves the guard, so it belongs to no revision of the tables.
"""

from typing import Final

from sqlalchemy import Connection, inspect, text

from mosaik.storage.backends.sql_tables.schema import EXACT_COLLATION

#: The server's refusal shows this name, and on PostgreSQL goes on to suggest CASCADE.
NAME: Final = "mosaik_do_not_drop"
#: It uses no column, so that a migration can still alter every one.
_VIEW: Final = f"""CREATE VIEW {NAME} AS
SELECT 1 AS guard FROM mosaik_meta, mosaik_rows, mosaik_stores, mosaik_version WHERE false"""  # noqa: S608
#: For each table, the columns that the ring refers to. A store's name keeps its unique index too.
_KEYS: Final = {
    "stores": {"name": "VARCHAR(128)"},
    "rows": {"log": "VARBINARY(36)", "first": "BIGINT"},
    "version": {"version_num": "VARCHAR(32)"},
    "meta": {"log": "VARBINARY(36)"},
}
_COLLATIONS: Final = text("""
    SELECT column_name, collation_name FROM information_schema.columns
    WHERE table_schema = DATABASE() AND table_name IN ('mosaik_stores', 'mosaik_version')
    AND collation_name IS NOT NULL""")


def is_complete(connection: Connection) -> bool:
    """Return whether the guard exists. MariaDB and MySQL hide it from a role without a grant on it."""
    inspector = inspect(connection)
    if connection.dialect.name == "postgresql":
        return inspector.has_table(NAME, schema=inspector.default_schema_name)
    return {f"{NAME}_{table}" for table in _KEYS} <= {*inspector.get_table_names()}


def add(connection: Connection) -> None:
    """Create what is missing of the guard. The caller holds the lock for migrations, in a store's session."""
    if is_complete(connection):
        return
    if connection.dialect.name == "postgresql":
        connection.exec_driver_sql(_VIEW)
        return
    # A key needs the collation of its target, and the database's default may have changed since.
    collations = {column: collation for column, collation in connection.execute(_COLLATIONS)}  # noqa: C416
    timeout = connection.exec_driver_sql("SELECT @@lock_wait_timeout").scalar_one()
    # While MySQL waits for a table, as during a dump, the writes of running nodes wait behind it.
    connection.exec_driver_sql("SET SESSION lock_wait_timeout = 1")
    try:
        for statement in _ring(collations):
            connection.exec_driver_sql(statement)
    finally:
        if not connection.invalidated:
            connection.exec_driver_sql(f"SET SESSION lock_wait_timeout = {timeout}")


def script(dialect: str) -> list[str]:
    """Return the statements that guard new tables, for an administrator's own session."""
    if dialect == "postgresql":
        return [_VIEW]
    checks = "SET SESSION foreign_key_checks = {}"
    return [checks.format("OFF"), *_ring({"name": EXACT_COLLATION}), checks.format("ON")]


def _ring(collations: dict[str, str]) -> list[str]:
    """Return statements that may be repeated. The first refers to the last, so key checks must be off."""
    tables = [*_KEYS]
    statements: list[str] = []
    for table, previous in zip(tables, [tables[-1], *tables], strict=False):
        columns = ", ".join(
            f"{name} {kind} COLLATE {collations[name]}" if name in collations else f"{name} {kind}"
            for name, kind in _KEYS[table].items()
        )
        key = ", ".join(_KEYS[table])
        statements.append(
            f"CREATE TABLE IF NOT EXISTS {NAME}_{table} (\n"
            f"    id INTEGER PRIMARY KEY, {columns},\n"
            f"    FOREIGN KEY ({key}) REFERENCES mosaik_{table} ({key}),\n"
            f"    FOREIGN KEY (id) REFERENCES {NAME}_{previous} (id)\n)"
        )
    return statements
