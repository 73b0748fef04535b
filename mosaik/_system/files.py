"""Opening files, and reading and writing at an offset.

Windows differs in three ways. A descriptor translates line ends unless it is opened as binary. A mode
protects nothing, so a private file needs an access control list. And an open file cannot be replaced, nor
as a rule renamed or deleted.
"""

import os
import stat
import sys
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryFile
from typing import Final

if sys.platform == "win32":
    from mosaik._system import windows

#: True if a file from `open_file` stays at its path until it is closed.
OPEN_FILES_ARE_PINNED: Final[bool] = os.name == "nt"
#: The name of SQLite's file layer that takes no locks.
SQLITE_VFS_WITHOUT_LOCKS: Final = "win32-none" if os.name == "nt" else "unix-none"


def open_file(path: str | Path, flags: int, mode: int = 0o600, *, movable: bool = False) -> int:
    """Like `os.open`, but always binary. By default a new file is accessible only to its owner.

    A ``movable`` file can be renamed and deleted while it is open, even on Windows.
    """
    if sys.platform == "win32":
        private = not mode & stat.S_IRWXO
        return windows.open_file(os.fspath(path), flags, private=private, movable=movable)
    else:
        return os.open(path, flags, mode)


def open_movable(path: str, flags: int) -> int:
    """An ``opener`` for `open`, for a private file that is renamed or deleted while it is open."""
    return open_file(path, flags, movable=True)


def read_at(descriptor: int, size: int, offset: int) -> bytes:
    """Like `os.pread`, but it may move the file's position, so threads must not share the descriptor."""
    if sys.platform != "win32" and hasattr(os, "pread"):
        return os.pread(descriptor, size, offset)
    os.lseek(descriptor, offset, os.SEEK_SET)
    return os.read(descriptor, size)


def write_at(descriptor: int, data: bytes | bytearray, offset: int) -> int:
    """Like `os.pwrite`, but it may move the file's position, so threads must not share the descriptor."""
    if sys.platform != "win32" and hasattr(os, "pwrite"):
        return os.pwrite(descriptor, data, offset)
    os.lseek(descriptor, offset, os.SEEK_SET)
    return os.write(descriptor, data)


@contextmanager
def file_in_memory(content: bytes) -> Generator[str]:
    """Yield the path of an anonymous in-memory file that holds ``content``. The file never reaches a disk.

    This needs Linux's /proc. On other systems it raises `OSError`.
    """
    if sys.platform == "linux":
        with (
            os.fdopen(os.memfd_create("mosaik"), "wb", buffering=0)
            if hasattr(os, "memfd_create")
            # Portable Python builds, such as conda-forge's, target a C library without `memfd_create`.
            else TemporaryFile(buffering=0, dir="/dev/shm")
        ) as file:
            file.write(content)
            yield f"/proc/self/fd/{file.fileno()}"
    else:
        raise OSError("this system has no anonymous files")
