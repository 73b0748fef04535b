"""The directory in which a node caches on disk the parts of a group's state that it does not keep in memory.

Those are rows and idempotency keys. Deleting the directory loses nothing.
"""

import shutil
from pathlib import Path


def pages_directory(data_dir: Path, group: bytes) -> Path:
    """Return the path of a group's cache directory. It need not exist."""
    return data_dir.absolute() / "pages" / group.hex()


def delete_pages(data_dir: Path | None, group: bytes) -> None:
    """Delete a group's cache directory, and ignore errors.

    Files that remain are harmless, because a node uses no cache that does not match its log.
    """
    if data_dir is not None:
        shutil.rmtree(pages_directory(data_dir, group), ignore_errors=True)
