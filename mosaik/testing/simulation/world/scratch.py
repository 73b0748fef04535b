"""Where the files of simulated disks lie: in memory, in a directory that names its process."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

__all__ = ["SCRATCH", "remove_those_of", "scratch_directory"]

_MEMORY: Final = Path("/dev/shm")  # noqa: S108  # directories of our own are made in it
SCRATCH: Final = _MEMORY if _MEMORY.is_dir() else Path(tempfile.gettempdir())


@contextmanager
def scratch_directory() -> Generator[Path]:
    """A directory for one run, which is gone after it."""
    directory = Path(tempfile.mkdtemp(prefix=_prefix(os.getpid()), dir=SCRATCH))
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def remove_those_of(process: int) -> None:
    """Removes what a process left that was killed."""
    for directory in SCRATCH.glob(f"{_prefix(process)}*"):
        shutil.rmtree(directory, ignore_errors=True)


def _prefix(process: int) -> str:
    return f"mosaik-simulation-{process}-"
