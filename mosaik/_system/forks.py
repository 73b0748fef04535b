"""Hooks that run around a fork, and calls in a forked process."""

import ctypes
import os
import signal
import sys
import warnings
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

T = TypeVar("T")


def register_at_fork(**hooks: Callable[[], object]) -> None:
    """Call `os.register_at_fork`, if this system can fork."""
    if sys.platform != "win32" and hasattr(os, "register_at_fork"):
        os.register_at_fork(**hooks)


def skip_native_exit_handlers(when: Callable[[], bool]) -> None:
    """Make a child that is forked while `when` is true end with `_exit`, after the interpreter's shutdown.

    This needs glibc, whose `on_exit` handlers receive the exit status. The newest runs first.
    """
    if sys.platform == "linux":
        libc = ctypes.CDLL(None)
        if hasattr(libc, "on_exit"):
            register_at_fork(after_in_child=lambda: when() and libc.on_exit(libc["_exit"], None))


def call_in_fork(function: Callable[[], T], timeout: float) -> T:
    """Return the result of a function from a copy of this process, or from this one if it cannot fork.

    The result must be picklable. If the function raises or takes over `timeout` seconds, this raises
    `ChildProcessError`.
    """
    if sys.platform != "win32" and hasattr(os, "fork"):
        return _call_in_child(os.fork, signal.SIGKILL, function, timeout)
    try:
        return function()
    except Exception as error:
        raise ChildProcessError(repr(error)) from error


def _call_in_child(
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
