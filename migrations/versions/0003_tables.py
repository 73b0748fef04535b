"""Create the tables for blocks of log entries, for each log's metadata, and for the stores of a database.

Revision: 0003, the first that was released.
"""

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.mysql import LONGBLOB, VARBINARY, VARCHAR

revision = "0003"
down_revision = None
branch_labels = None
depends_on = None


KEY = sa.LargeBinary(32).with_variant(VARBINARY(36), "mysql", "mariadb")
# MariaDB runs only the first comment, and MySQL only the second.
EXACT = sa.quoted_name("/*M! utf8mb4_nopad_bin */ /*!80017 utf8mb4_0900_bin */", quote=False)
NAME = sa.String(128).with_variant(
    VARCHAR(128, charset="utf8mb4", collation=EXACT), "mysql", "mariadb"
)
BYTES = sa.LargeBinary().with_variant(LONGBLOB(), "mysql", "mariadb")


def upgrade() -> None:
    op.create_table(
        "mosaik_rows",
        sa.Column("log", KEY, primary_key=True),
        sa.Column(
            "first",
            sa.BigInteger().with_variant(sa.Integer, "sqlite"),
            primary_key=True,
            autoincrement=False,
        ),
        sa.Column("entries", BYTES, nullable=False),
    )
    op.create_table(
        "mosaik_meta",
        sa.Column("log", KEY, primary_key=True),
        sa.Column("record", BYTES, nullable=False),
        sqlite_with_rowid=False,
    )
    op.create_table(
        "mosaik_stores",
        sa.Column("number", sa.Integer, primary_key=True, autoincrement=True),
        sa.Column("name", NAME, nullable=False, unique=True),
        sa.Column("epoch", sa.BigInteger, nullable=False),
        sa.Column("written", sa.BigInteger, nullable=False, server_default="0"),
    )
