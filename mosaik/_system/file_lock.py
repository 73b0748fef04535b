"""Locks between processes that belong to a descriptor, so that no other code can release them.

The kernel releases the lock when the process ends, and the descriptor is closed on `exec`. A forked
child would inherit the descriptor and keep the lock alive after the parent's death, so the child
closes its copy immediately. That does not release the parent's lock.

The file of a `FileLock` holds the owner's process id, for `mosaik._system.holders`. It is never deleted,
because two processes could then lock different files with the same name.
"""

import os
import struct
import sys
import weakref
from contextlib import suppress
from pathlib import Path
from typing import Final

from mosaik._system.files import open_file, write_at
from mosaik._system.forks import ForkSafeLock, around_fork, in_forked_child
from mosaik._system.fs import is_open_at
from mosaik._system.holders import Held, Holder, lock_holder, this_process

#: The byte that is locked on Windows. It lies beyond the process id, because a locked byte cannot be read.
_LOCKED_BYTE: Final = 1 << 30


class LockHeld(Held):
    """The lock is already held."""


class _Lock:
    _descriptor = -1

    def is_on(self, path: Path) -> bool:
        """Return True if a path leads to the locked file."""
        return is_open_at(self._descriptor, path)

    def release(self) -> None:
        """Release the lock. A second call does nothing."""
        with _registry_lock:
            descriptor, self._descriptor = self._descriptor, -1
            if descriptor >= 0:
                os.close(descriptor)
            _held.discard(self)


class FileLock(_Lock):
    """An exclusive lock, acquired on construction.

    Raises:
        LockHeld: This or another process already holds the lock.
        OSError: The file cannot be opened, or its file system does not support locks.
    """

    def __init__(self, path: Path) -> None:
        self.path: Final = path
        self._lock()

    def restore(self) -> bool:
        """Lock again if the file was deleted or replaced, and return True if so. Raises `OSError`."""
        if self.is_on(self.path):
            return False
        try:
            self._lock()
        except LockHeld as error:
            raise OSError(f"{error.holder} has locked {self.path}") from error
        return True

    def _lock(self) -> None:
        try:
            with _registry_lock:
                self._acquire()
        except BlockingIOError:
            raise LockHeld(str(self.path), _holder_of(self.path)) from None
        with suppress(OSError):  # a node must be able to start on a full disk
            os.ftruncate(self._descriptor, 0)
            write_at(self._descriptor, str(os.getpid()).encode(), 0)

    def _acquire(self) -> None:
        descriptor = open_file(self.path, os.O_RDWR | os.O_CREAT, 0o600)
        try:
            _lock_exclusively(descriptor)
        except OSError:
            os.close(descriptor)
            raise
        self.release()
        self._descriptor = descriptor
        _held.add(self)


def _holder_of(path: Path) -> Holder:
    noted = None
    with suppress(OSError, ValueError), path.open("rb", buffering=0) as file:
        noted = int(file.read(20))
    if noted in (None, os.getpid()):  # A process in another container can have the same id.
        with _registry_lock:
            if any(lock.is_on(path) for lock in list(_held)):
                return this_process()
    return lock_holder(path, noted)


def _lock_exclusively(descriptor: int) -> None:
    """Lock a file until the descriptor is closed, or raise `BlockingIOError`."""
    if sys.platform == "win32":
        from mosaik._system import windows

        windows.lock_byte(descriptor, _LOCKED_BYTE)
    else:
        import fcntl

        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)


class EngineLock(_Lock):
    """A lock that replaces a database library's POSIX lock on a file. Release it after closing the database.

    A process loses its POSIX record locks on a file when it closes any descriptor of that file, as a backup
    job in the application does. Other programs then assume that the database is unused. This class uses an
    open file description (OFD) lock, which excludes the same programs but is not lost in that way. On a
    system without OFD locks, such as macOS, this class does nothing. Windows does not need it, because its
    locks belong to a handle.
    """

    def take_over(self, path: Path, start: int, length: int, *, exclusive: bool = False) -> None:
        """Replace the database library's lock on a range of bytes. The library must not lock the range again.

        A POSIX lock and an open file description lock conflict even within one process, so the library's lock
        is weakened first. If the new lock is shared, the range stays locked throughout. If it is
        ``exclusive``, the range is unlocked for a moment, so the library must hold a lock on another range
        meanwhile.
        """
        if sys.platform == "linux":
            import fcntl

            if not hasattr(fcntl, "F_OFD_SETLK"):
                return
            with _registry_lock:
                self._descriptor = open_file(path, os.O_RDWR)
                _held.add(self)
            weaker = fcntl.LOCK_UN if exclusive else fcntl.LOCK_SH | fcntl.LOCK_NB
            fcntl.lockf(self._descriptor, weaker, length, start)
            kind = fcntl.F_WRLCK if exclusive else fcntl.F_RDLCK
            request = struct.pack("hhqqi4x", kind, os.SEEK_SET, start, length, 0)  # struct flock
            fcntl.fcntl(self._descriptor, fcntl.F_OFD_SETLK, request)


_held: Final[weakref.WeakSet[_Lock]] = weakref.WeakSet()
#: Blocks a fork while `_held` and the descriptors disagree, since the child would keep its copy. It
#: is reentrant because a finalizer may release a lock at any time.
_registry_lock: Final = ForkSafeLock()


def _release_in_child() -> None:
    for lock in list(_held):
        lock.release()


around_fork(_registry_lock.acquire, _registry_lock.release)
in_forked_child(_release_in_child)
