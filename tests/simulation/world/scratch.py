"""Temporary directories for the real files of a run, on a RAM disk if there is one."""

import os
import shutil
import tempfile
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

__all__ = ["SCRATCH", "remove_scratch_of", "scratch_directory"]

_RAM_DISK: Final = Path("/dev/shm")  # only `mkdtemp` creates entries in it
SCRATCH: Final = _RAM_DISK if _RAM_DISK.is_dir() else Path(tempfile.gettempdir())


@contextmanager
def scratch_directory() -> Generator[Path]:
    """Create a directory for one run and remove it on exit. Its name contains the process id."""
    directory = Path(tempfile.mkdtemp(prefix=_prefix(os.getpid()), dir=SCRATCH))
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def remove_scratch_of(pid: int) -> None:
    """Remove the directories that a killed process left behind."""
    for directory in SCRATCH.glob(f"{_prefix(pid)}*"):
        shutil.rmtree(directory, ignore_errors=True)


def _prefix(pid: int) -> str:
    return f"mosaik-simulation-{pid}-"
