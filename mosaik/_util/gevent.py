"""Real threads, and waits for them, also in a program that gevent has patched.

gevent turns `threading.Thread` into a greenlet. The event loop must not be one: it would survive a fork,
stop whenever a caller computes, and appear to all other greenlets as their own running loop. So
the loop uses the originals of whatever gevent replaces, and only its callers use gevent. A program may be
patched at any time, so nothing here is decided on import.
"""

from __future__ import annotations

import _thread
import sys
from collections.abc import Callable
from importlib import import_module
from types import ModuleType
from typing import Any


def has_gevent() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_anything_patched())


def unpatched(module: ModuleType, name: str) -> Any:
    """Return the original of a module's attribute."""
    if has_gevent():
        return sys.modules["gevent.monkey"].get_original(module.__name__, name)
    return getattr(module, name)


class Latch:
    """An event that any thread sets once, and that its creator waits for.

    Unlike a `threading.Event`, it survives any interruption.
    """

    def __init__(self) -> None:
        self._lock = unpatched(_thread, "allocate_lock")()
        self._lock.acquire()
        self._wake: Callable[[], None] | None = None

    def set(self) -> None:
        self._lock.release()
        if (wake := self._wake) is not None:
            wake()

    def block(self, timeout: float | None = None) -> None:
        """Stop the calling thread with all its greenlets, for at most ``timeout`` seconds."""
        self._lock.acquire(timeout=-1 if timeout is None else timeout)

    def wait(self, timeout: float | None = None) -> None:
        """Like `block`, but let other greenlets run."""
        if not has_gevent():
            self.block(timeout)
            return
        woken, hub = import_module("gevent.event").Event(), import_module("gevent").get_hub()
        # The hub takes a wait for a deadlock unless it has a watcher.
        with hub.loop.async_() as keep_alive:
            keep_alive.start(lambda: None)
            self._wake = lambda: hub.loop.run_callback_threadsafe(woken.set)
            if self._lock.locked():
                woken.wait(timeout)
