"""The size of a store's files, for an engine that does not report its own."""

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from mosaik._system.fs import is_dir

#: The size of a store with more files than this is unknown.
MAX_FILES: Final = 100_000


def total_size(paths: Iterable[Path]) -> int | None:
    """Return the bytes of these files and directories, or None if there are no files or too many."""
    total = count = 0
    for count, file in enumerate(_files_in(paths), 1):
        if count > MAX_FILES:
            return None
        with suppress(FileNotFoundError):  # The engine is running, and may have deleted it.
            total += os.lstat(file).st_size
    return total if count else None


def _files_in(paths: Iterable[Path]) -> Iterator[Path]:
    for path in paths:
        if not is_dir(path):
            yield path
            continue
        for directory, _, names in os.walk(path):
            yield from (Path(directory, name) for name in names)
