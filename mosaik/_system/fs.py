"""Directories, what is at a path, and whether a path still leads to what was opened.

After any error, `Path.glob` finds nothing, and `Path.exists` returns False.
A store that cannot be reached for a moment would then pass for one that was never created. The functions
here raise instead.
"""

import errno
import fnmatch
import os
import stat
import sys
import weakref
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from mosaik._system.forks import in_forked_child, notice_fork
from mosaik._system.syncs import sync_directory

_NOTHING_THERE: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)
#: ERROR_NOT_READY, ERROR_INVALID_NAME and ERROR_CANT_RESOLVE_FILENAME, which Python also takes for that.
_WINDOWS_NOTHING_THERE: Final = (21, 123, 1921)


def exists(path: Path) -> bool:
    return _mode_of(path) is not None


def is_file(path: Path) -> bool:
    return stat.S_ISREG(_mode_of(path) or 0)


def is_dir(path: Path) -> bool:
    return stat.S_ISDIR(_mode_of(path) or 0)


def matching(directory: Path, pattern: str) -> list[Path]:
    """Like `Path.glob`, but raise `OSError` if the disk fails to list the directory."""
    if not is_dir(directory):
        return []
    with suppress(FileNotFoundError, PermissionError):
        names = os.listdir(directory)
        if "/" not in pattern:
            return [directory / name for name in fnmatch.filter(names, pattern)]
    return [*directory.glob(pattern)]


def _mode_of(path: Path) -> int | None:
    """Return the ``st_mode`` of a path, or None if nothing is there. Raise `OSError` if that is unknown."""
    try:
        return path.stat().st_mode
    except OSError as error:
        code = getattr(error, "winerror", None)
        if error.errno in _NOTHING_THERE or code in _WINDOWS_NOTHING_THERE:
            return None
        raise
    except ValueError:  # No file can have this name.
        return None


def make_directory(path: Path, sync: Callable[[Path], None] | None = None) -> None:
    """Create a directory and its missing parents durably, accessible only to their owner.

    The parent of each new directory is synced with ``sync``, which defaults to `sync_directory`.
    """
    missing = [each for each in (path, *path.parents) if not exists(each)]
    for each in reversed(missing):
        make_private_directory(each)
        (sync or sync_directory)(each.parent)
    path.mkdir(exist_ok=True)  # Raises if the path exists and is not a directory.


def make_private_directory(path: Path) -> None:
    """Create one directory that is accessible only to its owner, unless it exists."""
    if sys.platform == "win32":
        from mosaik._system import windows

        if not exists(path):
            with suppress(FileExistsError):
                windows.create_private_directory(str(path))
    path.mkdir(mode=0o700, exist_ok=True)


def stat_if_exists(path: Path) -> os.stat_result | None:
    try:
        return path.stat()
    except FileNotFoundError, NotADirectoryError:
        return None


def is_open_at(descriptor: int, path: Path) -> bool:
    """Return True if a path still leads to an open file."""
    found = stat_if_exists(path)
    return found is not None and os.path.samestat(found, os.fstat(descriptor))


class HeldDirectory:
    """A directory that is kept open, so that a deletion of it can be told apart from a move or an unmount.

    On Windows the directory is not opened, because Windows neither moves nor deletes a directory in which a
    lock file is open.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self._descriptor = -1
        self._finalizer: Callable[[], object] = lambda: None
        self._open()

    def _open(self) -> None:
        if sys.platform != "win32":
            self._descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
            self._finalizer = finalizer = weakref.finalize(self, os.close, self._descriptor)
            finalizer.atexit = False  # A node may be closed later in the exit.
            notice_fork()
            _held_directories.add(self)

    def restore(self) -> None:
        """Create the directory again if it was deleted. Raise `OSError` if it was moved or unmounted."""
        if self._descriptor < 0 or is_open_at(self._descriptor, self.path):
            return
        if os.fstat(self._descriptor).st_nlink:
            raise OSError(f"the directory {self.path} was moved or unmounted")
        make_directory(self.path)
        close_deleted = self._finalizer
        self._open()
        close_deleted()

    def close(self) -> None:
        self._finalizer()


_held_directories: weakref.WeakSet[HeldDirectory] = weakref.WeakSet()


def _close_in_child() -> None:
    """Close the parent's open directories in a forked child, so that it does not prevent an unmount."""
    for directory in list(_held_directories):
        directory.close()


in_forked_child(_close_in_child)
