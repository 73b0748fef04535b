"""Noticing a fork, locks that survive one, and calls in a forked process.

Theory of operation
-------------------
A forked child must give up what belongs to its parent: sockets, file locks, engines, the background thread.
Each module that keeps such things registers a hook with `in_forked_child`.

`os.fork` runs the hooks at once. A host that forks in C, as uWSGI does, need not tell Python. So the hooks
are run by `notice_fork`, which compares process ids, and is called before any state that they reset is used.
Acquiring a `ForkSafeLock` calls it, and so does the interpreter's exit, before any object is finalized.

A hook may therefore run late, on any thread, and without any preparation in the parent.
"""

import atexit
import ctypes
import logging
import os
import signal
import sys
import threading
import warnings
from _thread import RLock
from collections.abc import Callable
from contextlib import suppress
from typing import Final
from weakref import WeakSet

from mosaik._system.gevent import native_rlock

_child_hooks: Final[list[Callable[[], object]]] = []
#: The last process in which the hooks have started, and the last in which they have finished.
_started_in = _finished_in = os.getpid()
#: Held while the hooks run. There is one per process id, because an inherited one may be held.
_running_hooks: Final[dict[int, RLock]] = {}


def notice_fork() -> None:
    """Run the functions registered with `in_forked_child`, if this is a child that has not run them yet.

    If another thread is running them, wait until it has finished.
    """
    global _started_in, _finished_in  # noqa: PLW0603 - facts about the process
    pid = os.getpid()
    if pid == _finished_in:
        return
    with _running_hooks.setdefault(pid, native_rlock()):
        if pid == _started_in:  # Another thread was first, or the caller is a hook.
            return
        _started_in = pid
        for lock in list(_locks):
            lock.reset()
        for hook in _child_hooks:
            try:
                hook()
            except Exception:
                logging.getLogger("mosaik").exception("could not release the parent's resources")
        _finished_in = pid


def in_forked_child(hook: Callable[[], object]) -> None:
    """Run a function once in each child that is forked from now on."""
    notice_fork()
    _child_hooks.append(hook)


def around_fork(before: Callable[[], object], after: Callable[[], object]) -> None:
    """Call ``before`` and ``after`` in the parent, around each fork of which Python is notified."""
    _register_at_fork(before=before, after_in_parent=after)


def _register_at_fork(**hooks: Callable[[], object]) -> None:
    if sys.platform != "win32" and hasattr(os, "register_at_fork"):
        os.register_at_fork(**hooks)


class ForkSafeLock:
    """A reentrant lock that is unlocked in a forked child, where the thread that held it may not exist."""

    def __init__(self, create: Callable[[], RLock] = threading.RLock) -> None:
        notice_fork()
        self._create: Final = create
        self._lock = create()
        _locks.add(self)

    def reset(self) -> None:
        self._lock = self._create()

    def acquire(self) -> None:
        notice_fork()
        self._lock.acquire()

    def release(self, *_: object) -> None:
        try:  # noqa: SIM105 - every operation of a store passes here
            self._lock.release()
        except RuntimeError:  # This thread forked while it held the lock.
            pass

    __enter__ = acquire
    __exit__ = release


_locks: Final[WeakSet[ForkSafeLock]] = WeakSet()
_register_at_fork(after_in_child=notice_fork)
atexit.register(notice_fork)


def skip_native_exit_handlers(when: Callable[[], bool]) -> None:
    """Make a child that is forked while ``when()`` is true skip the exit handlers of C libraries.

    The child calls `_exit` after the interpreter's shutdown. This needs glibc: its `on_exit` handlers receive
    the exit status, and the handler that was registered last runs first.
    """
    if sys.platform == "linux":
        libc = ctypes.CDLL(None)
        if hasattr(libc, "on_exit"):
            in_forked_child(lambda: when() and libc.on_exit(libc["_exit"], None))


def call_in_fork[T](function: Callable[[], T], timeout: float) -> T:
    """Call a function in a forked child and return its result. Without `os.fork`, call it in this process.

    The result must be picklable. If the function raises, or the child takes over `timeout` seconds, this
    raises `ChildProcessError`.
    """
    if sys.platform != "win32" and hasattr(os, "fork"):
        return _call_in_child(os.fork, signal.SIGKILL, function, timeout)
    try:
        return function()
    except Exception as error:
        raise ChildProcessError(repr(error)) from error


def _call_in_child[T](
    fork: Callable[[], int], kill: int, function: Callable[[], T], timeout: float
) -> T:
    from multiprocessing import Pipe  # Only the test tools need it.

    reader, writer = Pipe(duplex=False)
    with reader, writer:
        # Python warns that another thread may hold a lock. The timeout covers that.
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            child = fork()
        if child == 0:
            try:
                writer.send(("", function()))
            except BaseException as error:  # noqa: BLE001 - the parent raises
                writer.send((repr(error), None))
            finally:
                os._exit(0)
        writer.close()
        try:
            problem = f"a forked process gave no result within {timeout:g} s"
            with suppress(EOFError):
                if reader.poll(timeout):
                    result: T
                    problem, result = reader.recv()
                    if not problem:
                        return result
            raise ChildProcessError(problem)
        finally:
            os.kill(child, kill)
            os.waitpid(child, 0)
