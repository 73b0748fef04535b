"""The directory in which a node caches the rows of a `Machine`. Deleting it loses nothing."""

import shutil
from pathlib import Path


def rows_directory(data_dir: Path, group: bytes) -> Path:
    """Return the directory for a group. It need not exist."""
    return data_dir.absolute() / "rows" / group.hex()


def delete_rows(data_dir: Path | None, group: bytes) -> None:
    """Delete a group's directory as far as that is possible. A node uses none that does not fit its log."""
    if data_dir is not None:
        shutil.rmtree(rows_directory(data_dir, group), ignore_errors=True)
