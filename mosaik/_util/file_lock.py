"""One holder at a time: a kernel lock on a file that is never removed.

``flock`` belongs to the open file, dies with the process, and is not passed to programs that are started
(the descriptor is close-on-exec). A plain fork would inherit it, and while any copy is open the lock outlives
the parent. So a child of ``os.fork`` gives up its copy at once, which does not release the parent's. The
file holds the holder's process id, for people only. It is not removed at release: an unlinked file can be
locked by two processes at once.
"""

from __future__ import annotations

import fcntl
import os
import weakref
from contextlib import suppress
from pathlib import Path
from threading import RLock
from typing import Final

__all__ = ["FileLock", "Held"]


class Held(Exception):
    """Somebody holds the lock.

    Attributes:
        by: who, for a message.
    """

    def __init__(self, holder: str) -> None:
        self.by: Final = f"process {holder}" if holder.isdigit() else "another process"
        super().__init__(self.by)


class FileLock:
    """A held lock; whoever takes it names the error that others get.

    Args:
        path: the lock's file; made when it is not there.

    Raises:
        Held: somebody else holds it, perhaps in this process.
        OSError: the file cannot be opened, or has no locks.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._descriptor = -1
        with _taking:
            self._take()
        with suppress(OSError):  # on a full disk, too, a node starts and its stores open
            os.ftruncate(self._descriptor, 0)
            os.pwrite(self._descriptor, str(os.getpid()).encode(), 0)

    def _take(self) -> None:
        descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            holder = os.pread(descriptor, 20, 0).decode("ascii", "replace").strip()
            os.close(descriptor)
            raise Held(holder) from error
        except OSError:
            os.close(descriptor)
            raise
        self._descriptor = descriptor
        _held.add(self)

    def release(self) -> None:
        """Lets the next one in. Releasing twice does nothing."""
        with _taking:
            descriptor, self._descriptor = self._descriptor, -1
            if descriptor >= 0:
                os.close(descriptor)
            _held.discard(self)


_held: Final[weakref.WeakSet[FileLock]] = weakref.WeakSet()
#: Excludes a fork while `_held` and the descriptors disagree: the child would keep its copy. Reentrant,
#: because a finalizer may release a lock at any time.
_taking: Final = RLock()


def _release_in_child() -> None:
    _taking.release()
    for lock in list(_held):
        lock.release()


os.register_at_fork(
    before=_taking.acquire, after_in_parent=_taking.release, after_in_child=_release_in_child
)
