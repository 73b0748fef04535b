"""File system helpers for durability.

Syncing a file makes its contents durable, but not its name. A new or renamed file survives a power
loss only after its directory has been synced too.
"""

import os
import sys
import weakref
from pathlib import Path


def make_directory(path: Path) -> None:
    """Create a directory and its missing parents durably, accessible only to their owner."""
    missing = [each for each in (path, *path.parents) if not each.exists()]
    for each in reversed(missing):
        each.mkdir(mode=0o700, exist_ok=True)
        sync_directory(each.parent)
    path.mkdir(exist_ok=True)  # Raises if the path exists and is not a directory.


def sync_directory(path: Path) -> None:
    """Make the creation, renaming and deletion of a directory's entries durable."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def rewrite_and_sync(path: Path, end: int = sys.maxsize) -> None:
    """Overwrite a file up to the offset ``end`` with its own contents and sync it, if it exists.

    After a failed sync, the kernel may mark pages as clean that never reached the disk. A later
    sync skips them unless they are written again.
    """
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    except FileNotFoundError:
        return
    try:
        at = 0
        while block := os.pread(descriptor, min(1 << 20, end - at), at):
            at += os.pwrite(descriptor, block, at)
        os.fdatasync(descriptor)
    finally:
        os.close(descriptor)


def stat_if_exists(path: Path) -> os.stat_result | None:
    try:
        return path.stat()
    except (FileNotFoundError, NotADirectoryError):
        return None


def is_open_at(descriptor: int, path: Path) -> bool:
    """Return True if a path still leads to an open file."""
    found = stat_if_exists(path)
    return found is not None and os.path.samestat(found, os.fstat(descriptor))


class HeldDirectory:
    """A directory that is kept open, to tell whether it was deleted or lives on elsewhere."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._open()

    def _open(self) -> None:
        self._descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        self._finalizer = weakref.finalize(self, os.close, self._descriptor)
        self._finalizer.atexit = False  # A node may be closed later in the exit.
        _held_directories.add(self)

    def restore(self) -> None:
        """Create the directory again if it was deleted. Raise `OSError` if it was moved or unmounted."""
        if is_open_at(self._descriptor, self.path):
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
    """A forked child must not keep the parent's volume busy."""
    for directory in list(_held_directories):
        directory.close()


os.register_at_fork(after_in_child=_close_in_child)
