"""The directory in which a node caches a group's rows and idempotency keys. Deleting it loses nothing."""

import shutil
from pathlib import Path


def pages_directory(data_dir: Path, group: bytes) -> Path:
    """Return the directory for a group. It need not exist."""
    return data_dir.absolute() / "pages" / group.hex()


def delete_pages(data_dir: Path | None, group: bytes) -> None:
    """Delete a group's directory as far as that is possible. A node uses none that does not fit its log."""
    if data_dir is not None:
        shutil.rmtree(pages_directory(data_dir, group), ignore_errors=True)
