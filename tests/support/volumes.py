"""Small file systems, which really fill up."""

import subprocess
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path

import pytest

Resize = Callable[[str], None]


@contextmanager
def disk(place: Path, size: str) -> Generator[Resize]:
    """Mount a file system of this size, and yield a function that resizes it."""

    def mount(*arguments: str) -> None:
        subprocess.run(["mount", *arguments, str(place)], check=True, capture_output=True)

    place.mkdir()
    try:
        mount("-t", "tmpfs", "-o", f"size={size}", "mosaik-test")
    except OSError, subprocess.CalledProcessError:
        pytest.skip("only root can mount a small disk")
    try:
        yield lambda larger: mount("-o", f"remount,size={larger}")
    finally:
        subprocess.run(["umount", str(place)], check=True)
