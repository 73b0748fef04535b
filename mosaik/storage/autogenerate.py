"""The filter that hides mosaik's tables from an application's own Alembic migrations."""

from typing import Final

_TABLES: Final = (
    "mosaik_do_not_drop_meta",
    "mosaik_do_not_drop_rows",
    "mosaik_do_not_drop_stores",
    "mosaik_do_not_drop_version",
    "mosaik_entries",
    "mosaik_meta",
    "mosaik_rows",
    "mosaik_state",
    "mosaik_stores",
    "mosaik_version",
)


def skip_mosaik_tables(name: str | None, type_: str, parent_names: object) -> bool:
    """Keep ``alembic revision --autogenerate`` from proposing to drop mosaik's tables.

    In the application's ``env.py``, pass it to ``context.configure`` as ``include_name``.

    Args:
        name: The name of an object that Alembic found in the database.
        type_: The kind of the object, such as ``"table"``.
        parent_names: Ignored, so that the tables are skipped in every schema.

    Returns:
        False for a table of mosaik, and True for everything else.
    """
    del parent_names
    return not (type_ == "table" and name in _TABLES)
