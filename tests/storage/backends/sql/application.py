"""What an application and its administrator do to a database that they share with mosaik."""

import re
from typing import Final

import sqlalchemy as sa
from alembic.autogenerate import produce_migrations
from alembic.migration import MigrationContext
from alembic.operations import Operations, ops
from sqlalchemy.exc import DBAPIError

from tests.docs.pages import DOCS
from tests.storage.backends.sql.servers import ServerUnderTest

PAGE: Final = DOCS / "how-to" / "share-a-database.md"


def documented_sql(server: ServerUnderTest, heading: str) -> list[str]:
    """Return the statements that a section of the guide gives for this kind of server."""
    section = PAGE.read_text().partition(f"## {heading}\n")[2].partition("\n## ")[0]
    postgres, mariadb = re.findall(r"```sql\n(.*?)```", section, re.DOTALL)
    return (postgres if server.kind.name == "postgres" else mariadb).splitlines()


def connect(server: ServerUnderTest) -> sa.Connection:
    """Return a connection that commits each statement, and finds the tables by their plain names."""
    path = {"options": f"-csearch_path={server.space}"} if server.kind.name == "postgres" else {}
    url = sa.make_url(server.base).set(drivername=server.kind.driver, query=path)
    return sa.create_engine(url, poolclass=sa.NullPool, isolation_level="AUTOCOMMIT").connect()


def remove_guard(server: ServerUnderTest) -> None:
    with connect(server) as connection:
        for statement in documented_sql(server, "The guard"):
            connection.exec_driver_sql(statement)


def run_generated_migration(server: ServerUnderTest) -> list[str]:
    """Generate the migration of an application without models, and return the steps that succeed.

    Alembic's order varies from run to run. So every step is tried, also after one has failed.
    """
    succeeded, tried = [], 0
    with connect(server) as connection:
        context = MigrationContext.configure(connection)
        for each in produce_migrations(context, sa.MetaData()).upgrade_ops.ops:
            for step in each.ops if isinstance(each, ops.ModifyTableOps) else [each]:
                tried += 1
                try:
                    Operations(context).invoke(step)
                except DBAPIError:
                    continue
                succeeded.append(f"{type(step).__name__} {step.table_name}")
    assert tried, "the migration is empty"
    return succeeded
