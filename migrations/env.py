"""Run the migrations on the connection that mosaik passes in. This script never opens one itself."""

from __future__ import annotations

from alembic import context

from mosaik.storage.backends.sql.schema import metadata, version_table

connection = context.config.attributes["connection"]
context.configure(
    connection=connection,
    target_metadata=metadata,
    transactional_ddl=False,
    version_table=version_table(connection).name,
)
context.run_migrations()
