"""A revision of the servers' schema that only a later mosaik would have."""

import shutil
from pathlib import Path

import pytest

OLD, NEW = "0003", "0004"

#: A future revision that adds a table, and a column to an existing table.
REVISION = f'''
import sqlalchemy as sa
from alembic import op

revision = "{NEW}"
down_revision = "{OLD}"
branch_labels = depends_on = None

def upgrade():
    op.create_table("mosaik_later", sa.Column("number", sa.Integer, primary_key=True))
    op.execute("INSERT INTO mosaik_later VALUES (7)")
    op.add_column("mosaik_meta", sa.Column("note", sa.Text))
'''


def add_revision(scratch: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make this process a future mosaik with one more revision."""
    from mosaik.storage.backends.sql_tables import schema

    scripts = scratch / "migrations"
    shutil.copytree(schema.migrations(), scripts, ignore=shutil.ignore_patterns("sqlite"))
    (scripts / "versions" / f"{NEW}_later.py").write_text(REVISION)
    monkeypatch.setattr(schema, "REVISIONS", (OLD, NEW))
    monkeypatch.setattr(schema, "migrations", lambda: scripts)
