"""Syncing files and directories so that they survive a power loss, and writes and renames that do so.

Syncing a file makes its contents durable, but not its name. A new or renamed file survives a power
loss only after its directory has been synced too.

On macOS, `fsync` leaves the data in the drive's cache. Only ``F_FULLFSYNC`` flushes that. On Windows, a file
must be open for writing to be synced.
"""

import errno
import logging
import os
import shutil
import sys
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, Final

from mosaik._system.files import open_file, read_at, write_at
from mosaik._system.sharing import rename_over

if sys.platform == "win32":
    from mosaik._system import windows

#: How a file system, such as a network share, says that it lacks a kind of sync.
_UNSUPPORTED: Final = (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL)


def _find_full_sync() -> int | None:
    try:
        import fcntl
    except ImportError:
        return None
    return getattr(fcntl, "F_FULLFSYNC", None)


_FULL_SYNC: Final = _find_full_sync()
#: True if a library that calls only `fsync` does not reach the medium.
NEEDS_FULL_SYNC: Final = _FULL_SYNC is not None


def sync_file(descriptor: int) -> None:
    """Make a file's contents and metadata durable."""
    if not _try_full_sync(descriptor):
        os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Make a file's contents and size durable, which can be cheaper than `sync_file`."""
    if not _try_full_sync(descriptor):
        getattr(os, "fdatasync", os.fsync)(descriptor)


def _try_full_sync(descriptor: int) -> bool:
    """Sync a file with macOS's ``F_FULLFSYNC``. Return False if the system or the file system lacks that.

    Any other error is raised, because a fallback to `fsync` could report success and hide the failure.
    """
    if sys.platform != "win32" and _FULL_SYNC is not None:
        import fcntl

        try:
            fcntl.fcntl(descriptor, _FULL_SYNC)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
        else:
            return True
    return False


class DirectorySyncUnsupported(OSError):
    """A file system cannot sync a directory."""


def sync_directory(path: Path) -> None:
    """Make the creation, renaming and deletion of a directory's entries durable."""
    if sys.platform == "win32":
        windows.sync_directory(str(path))
    else:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            sync_file(descriptor)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
            reason = "the file system cannot sync a directory"
            raise DirectorySyncUnsupported(error.errno, reason, str(path)) from error
        finally:
            os.close(descriptor)


def sync_output_directory(path: Path) -> None:
    """Sync a directory, but only log a warning if its file system cannot sync directories.

    This is for the output of tools, such as backups and exports. A log store must use `sync_directory`.
    """
    try:
        sync_directory(path)
    except DirectorySyncUnsupported:
        logging.getLogger("mosaik.admin").warning(
            "the file system of %s cannot sync a directory. The new files are complete, but a power "
            "loss of their server in the next moments may remove them",
            path,
        )


@contextmanager
def write_synced(target: Path | int) -> Generator[BinaryIO]:
    """Open a path or take over a descriptor for writing. Sync the content unless the block raises."""
    with open(target, "wb") as file:
        yield file
        file.flush()
        sync_file(file.fileno())


def copy_synced(source: Path, target: Path, *, mode: int | None = None) -> None:
    """Copy a file and sync the copy's content, but not its directory entry."""
    shutil.copyfile(source, target)
    with target.open("r+b") as file:
        if mode is not None:
            target.chmod(mode)
        sync_file(file.fileno())


def rename_synced(source: Path, target: Path) -> None:
    """Rename a synced file or directory durably. An existing file is replaced."""
    rename_over(source, target)
    sync_directory(target.parent)


def rewrite_and_sync(path: Path, end: int = sys.maxsize) -> None:
    """Overwrite a file up to the offset ``end`` with its own contents and sync it, if it exists.

    After a failed sync, the kernel may mark pages as clean that never reached the disk. A later
    sync skips them unless they are written again.
    """
    try:
        descriptor = open_file(path, os.O_RDWR)
    except FileNotFoundError:
        return
    try:
        at = 0
        while block := read_at(descriptor, min(1 << 20, end - at), at):
            at += write_at(descriptor, block, at)
        sync_data(descriptor)
    finally:
        os.close(descriptor)
