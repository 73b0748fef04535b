"""Replace SQLite's tables with one for the entries and one for the value of `Storage.state`.

Revision: 0004, only for SQLite. The database servers stay at 0003, because nodes of two releases share
their tables.

This script changes only a store without data. A store with data is migrated when it is first opened.
"""

import sqlalchemy as sa
from alembic import context, op
from alembic.util import CommandError

revision = "0004"
down_revision = "0003"
branch_labels = ("sqlite",)
depends_on = None

OLD_TABLES = ("mosaik_rows", "mosaik_meta", "mosaik_stores")
NEW_TABLES = ("mosaik_entries", "mosaik_state")
REMEDY = "start its node, which migrates the store"


def upgrade() -> None:
    if context.is_offline_mode():
        if context.get_starting_revision_argument():
            raise CommandError(f"printed SQL would drop the store's data; {REMEDY}")
    elif any(has_rows(name) for name in OLD_TABLES):
        raise CommandError(f"this store holds data; {REMEDY}")
    for name in OLD_TABLES:
        op.drop_table(name)
    for name in NEW_TABLES:
        op.drop_table(name, if_exists=True)  # An interrupted conversion may have left it.
        op.create_table(
            name,
            sa.Column("id", sa.Integer, primary_key=True, autoincrement=False),
            sa.Column("data", sa.LargeBinary, nullable=False),
        )


def downgrade() -> None:
    raise CommandError(
        "there is no downgrade, because only mosaik 0.14 and earlier use revision 0003"
    )


def has_rows(name: str) -> bool:
    any_row = sa.select(sa.literal(1)).select_from(sa.table(name)).limit(1)
    return op.get_bind().execute(any_row).first() is not None
