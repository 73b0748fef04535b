"""Record the epoch of each store's last write.

Revision: 0003, after 0002.
"""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0003"
down_revision = "0002"
branch_labels = None
depends_on = None


def upgrade() -> None:
    # MariaDB commits DDL immediately, so an interrupted migration may have added the column.
    if not any(
        column["name"] == "written"
        for column in sa.inspect(op.get_bind()).get_columns("mosaik_stores")
    ):
        op.add_column(
            "mosaik_stores",
            sa.Column("written", sa.BigInteger, nullable=False, server_default="0"),
        )
    # Existing watermarks hold the epoch of the node's last open, so assume that this open wrote.
    op.execute("UPDATE mosaik_stores SET written = epoch WHERE written = 0")
