"""Keeps a node's file descriptors out of forked children.

Theory of operation
-------------------
A child of ``fork`` gets a copy of every descriptor. While a copy is open, the kernel keeps the connection,
the listening port or the database session alive, even after the node's process has died. Close-on-exec does
not help, because workers of `multiprocessing` never call ``exec``.

So the node registers its descriptors here, and a fork handler gives them up in the child:

* Sockets are registered by number and inode. `tracking` excludes a fork between creating a socket and
  registering it. A closed socket needs no removal, because its number no longer has that inode.
* Files are registered by path, because engines such as SQLite and RocksDB open them out of our sight. The
  child finds them in ``/proc/self/fd``, or on macOS in ``/dev/fd``.

The child does not close a descriptor. It puts ``/dev/null``, opened read-only, in its place. The inherited
objects still hold the number and may close it or write to it later; neither can then reach the parent's peer
or a file that the child has opened since. Nothing is sent and no socket is shut down.

The epoll set of asyncio's event loop is shared with the child as well. A child that unwinds through
`asyncio.run` would remove the loop's wake-up socket from it, and the parent would no longer notice when its
store has synced. So in the child such a loop gets a set and a wake-up socket of its own.
"""

import asyncio
import os
import signal
import socket
import sys
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from weakref import WeakSet

from mosaik._system.forks import ForkSafeLock, around_fork, in_forked_child, notice_fork
from mosaik._system.gevent import native_rlock, unpatched

#: Held while a socket is created and registered, and during a fork. Do nothing under it that can block.
#: Reentrant, because a signal handler may fork.
tracking: Final = ForkSafeLock(native_rlock)

_LISTING: Final = "/dev/fd" if sys.platform == "darwin" else "/proc/self/fd"

_sockets: Final[dict[int, tuple[int, int]]] = {}
_files: Final[dict[object, Callable[[Path], bool]]] = {}
_loops: Final[WeakSet[asyncio.AbstractEventLoop]] = WeakSet()
_forks = 0


def new_socket(family: int, *, protocol: int = 0) -> socket.socket:
    """Create a non-blocking stream socket that forked children do not keep.

    Pass `IPPROTO_TCP` as the protocol of a TCP socket. Only then does asyncio disable Nagle's algorithm.
    """
    with tracking:
        made: socket.socket = unpatched(socket, "socket")(family, socket.SOCK_STREAM, protocol)
        track_socket(made.fileno())
    made.setblocking(False)
    return made


def track_socket(descriptor: int) -> None:
    """Register an open socket, so that forked children do not keep it open.

    A fork between creating and registering the socket would miss it. So the caller must either hold the lock
    `tracking` for that time, or check that `fork_count` has not changed.
    """
    if hasattr(os, "fork"):  # On Windows, a socket is not a file either.
        _sockets[descriptor] = _inode(descriptor)


def track_files(matches: Callable[[Path], bool]) -> Callable[[], object]:
    """Make forked children give up every open file whose resolved path ``matches`` accepts.

    That includes files that are opened later. Return a function that cancels the registration.
    """
    notice_fork()
    key = object()
    _files[key] = matches
    return lambda: _files.pop(key, None)


def track_loop(loop: asyncio.AbstractEventLoop) -> None:
    with tracking:
        _loops.add(loop)


def close_on_exec(path: Path) -> None:
    """Keep a file that a library has opened out of programs started by `os.system` or `posix_spawn`."""
    for descriptor in _open_files([path.resolve().__eq__]):
        with suppress(OSError):  # it was closed
            os.set_inheritable(descriptor, False)


def fork_count() -> int:
    """Return how often this process has forked so far.

    A database driver creates its socket in a blocking call, during which the lock `tracking` must not be
    held. Compare the counts before and after that call to learn whether a child may have inherited the
    socket.
    """
    with tracking:
        return _forks


def _inode(descriptor: int) -> tuple[int, int]:
    status = os.fstat(descriptor)
    return status.st_dev, status.st_ino


def _open_sockets() -> list[int]:
    found: list[int] = []
    for descriptor, inode in _sockets.items():
        with suppress(OSError):  # it was closed
            if _inode(descriptor) == inode:
                found.append(descriptor)
    return found


def _open_files(tests: Collection[Callable[[Path], bool]]) -> list[int]:
    found: list[int] = []
    with suppress(OSError):  # without /proc the files stay open, which holds no lock
        for name in os.listdir(_LISTING) if tests else ():
            with suppress(OSError):  # the listing's own descriptor is closed by now
                target = _path_of(int(name))
                if target.startswith("/") and any(each(Path(target)) for each in tests):
                    found.append(int(name))
    return found


def _path_of(descriptor: int) -> str:
    if sys.platform == "darwin":
        import fcntl

        path = fcntl.fcntl(descriptor, fcntl.F_GETPATH, bytes(1024))  # MAXPATHLEN
        return os.fsdecode(path.partition(b"\0")[0])
    else:
        return os.readlink(f"{_LISTING}/{descriptor}").removesuffix(" (deleted)")


def _unshare(loop: Any) -> None:
    """Give the child's copy of an asyncio selector loop its own epoll set and wake-up socket.

    asyncio has no public API for this. Other loops are left unchanged.
    """
    poller = getattr(getattr(loop, "_selector", None), "_selector", None)
    # gevent removes `select.epoll`.
    if poller is not None and type(poller).__name__ == "epoll" and not poller.closed:
        with type(poller)() as private:
            os.dup2(private.fileno(), poller.fileno(), inheritable=False)
        # Signals may still be directed at the old socket, whose number is about to be reused.
        with suppress(ValueError):  # Only the main thread may change that.
            other = signal.set_wakeup_fd(-1)
            if other != loop._csock.fileno():
                signal.set_wakeup_fd(other)
        loop._close_self_pipe()
        loop._make_self_pipe()


def _before_fork() -> None:
    global _forks  # noqa: PLW0603 - a fact about the process
    tracking.acquire()
    _forks += 1


def _in_child() -> None:
    inherited, loops = _open_sockets() + _open_files(_files.values()), list(_loops)
    _sockets.clear()
    _files.clear()
    _loops.clear()
    if inherited:
        null = os.open(os.devnull, os.O_RDONLY)
        for descriptor in inherited:
            os.dup2(null, descriptor, inheritable=False)
        os.close(null)
    for loop in loops:
        _unshare(loop)


around_fork(_before_fork, tracking.release)
in_forked_child(_in_child)
