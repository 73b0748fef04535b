"""Small files whose contents are valid only while the process that wrote them holds a lock on them.

A follower uses them to tell the application's workers on its host which Raft term it is in; see
`mosaik.protocol.calls.witness`. They work only on Linux.

Theory of operation
-------------------
A file is written once, locked, and only then given its name. So a reader never sees a part of it, and no
lock is ever taken on contents that another process wrote. The writer withdraws the file by closing it.

The lock is a POSIX record lock, because no child inherits one, not even after a fork in C. It also ends if
the writer closes any other descriptor of the file. That only withdraws the file early, since it is never
locked again. When a process dies, Linux releases its record locks before its `flock` locks. So the file is
withdrawn before a successor can lock the store that it describes.

A reader asks for a write lock, which needs a writable descriptor. Other users can therefore read and
test a file, but cannot make it look locked. The directory is in memory, so no call here waits for a disk.
"""

import os
import shutil
import struct
import sys
import tempfile
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Final, NamedTuple

_MEMORY_FILE_SYSTEM: Final = "/dev/shm"  # noqa: S108 - names in it are random
_PREFIX: Final = "mosaik-witness-"
#: The most bytes of a file that are read.
_MAX_SIZE: Final = 256

if sys.platform == "linux":
    import fcntl

    #: Unlike ``F_GETLK``, it also sees this process's locks. Some builds of Python lack the name.
    _F_OFD_GETLK: Final = 36
    #: A ``struct flock`` for the whole file, and how the answer begins if the file has a write lock.
    _PROBE: Final = struct.pack("hhqqi4x", fcntl.F_RDLCK, os.SEEK_SET, 0, 0, 0)
    _LOCKED: Final = struct.pack("h", fcntl.F_WRLCK)


class LockedFile:
    """The reader's handle of a file whose contents are valid only while its writer locks it.

    Threads may share the handle, so it is closed only when the last reference to it is gone. Otherwise one
    thread could read this file, and then test the lock of a newer file that has got the same descriptor.
    """

    __slots__ = ("_descriptor",)

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def __del__(self, close: Callable[[int], None] = os.close) -> None:
        try:  # noqa: SIM105 - at the interpreter's exit, the module's names may be gone
            close(self._descriptor)
        except OSError:
            pass

    def read(self) -> bytes:
        """Return the contents. Raises `OSError`."""
        if sys.platform == "linux":
            return os.pread(self._descriptor, _MAX_SIZE, 0)
        else:
            raise _unsupported()

    def is_locked(self) -> bool:
        """Return True if the writer still locks the file, so that it is valid. Raises `OSError`."""
        if sys.platform == "linux":
            return fcntl.fcntl(self._descriptor, _F_OFD_GETLK, _PROBE).startswith(_LOCKED)
        else:
            raise _unsupported()


class LockedFiles(NamedTuple):
    """A directory of locked files, to which only the user with the id ``owner`` writes."""

    path: str
    owner: int

    def publish(self, name: str, content: bytes) -> Callable[[], None]:
        """Create and lock a file with this name and content, or raise `OSError`.

        Return a function that unlocks and deletes the file, which tells readers that the content is no longer
        valid. That function never fails, and must be called once.
        """
        if sys.platform == "linux":
            # The file is private until it is locked, so that no reader's lock can be in the way.
            descriptor, draft = tempfile.mkstemp(dir=self.path)
            path = f"{self.path}/{name}"
            try:
                if os.write(descriptor, content) < len(content):
                    raise OSError(f"{self.path} is full")
                fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                os.fchmod(descriptor, 0o444)
                os.rename(draft, path)
            except BaseException:
                _withdraw(descriptor, draft)
                raise
            return partial(_withdraw, descriptor, path)
        else:
            raise _unsupported()

    def open(self, name: str) -> LockedFile:
        """Open the file that has this name now, or raise `OSError`."""
        if sys.platform == "linux":
            flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
            descriptor = os.open(f"{self.path}/{name}", flags)
            file = LockedFile(descriptor)
            # Once the directory has been deleted, any user can create one with its name.
            if os.fstat(descriptor).st_uid != self.owner:
                raise PermissionError(f"{self.path}/{name} belongs to another user")
            return file
        else:
            raise _unsupported()


def _withdraw(descriptor: int, path: str) -> None:
    with suppress(
        OSError
    ):  # Linux releases the lock and the descriptor even if it reports an error.
        os.close(descriptor)
    with suppress(OSError):
        os.unlink(path)


def _unsupported() -> OSError:
    return OSError("locked files need Linux")


@contextmanager
def temporary_locked_files() -> Generator[LockedFiles | None]:
    """Create a directory in memory, and delete it afterwards. Yield None if this system cannot have one."""
    files = None
    with ExitStack() as cleanup:
        with suppress(OSError):
            _delete_abandoned()
            draft = tempfile.mkdtemp(dir=_MEMORY_FILE_SYSTEM)
            cleanup.callback(shutil.rmtree, draft, ignore_errors=True)
            cleanup.enter_context(_lock_directory(draft))
            os.chmod(draft, 0o711)  # noqa: S103 - a reader may run as another user, and knows the name
            path = f"{_MEMORY_FILE_SYSTEM}/{_PREFIX}{os.urandom(8).hex()}"
            os.rename(draft, path)  # Only now, or another process could take it for abandoned.
            cleanup.callback(shutil.rmtree, path, ignore_errors=True)
            files = LockedFiles(path, os.stat(path).st_uid)
        yield files


def _delete_abandoned() -> None:
    """Delete the directories of processes that were killed."""
    for name in os.listdir(_MEMORY_FILE_SYSTEM):
        if name.startswith(_PREFIX):
            path = f"{_MEMORY_FILE_SYSTEM}/{name}"
            with suppress(OSError), _lock_directory(path):
                shutil.rmtree(path)


@contextmanager
def _lock_directory(path: str) -> Generator[None]:
    if sys.platform == "linux":
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            yield
        finally:
            os.close(descriptor)
    else:
        raise _unsupported()
