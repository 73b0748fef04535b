"""Hooks that run around a fork."""

import ctypes
import os
import sys
from collections.abc import Callable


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
