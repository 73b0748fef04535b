"""Native threads and cooperative waits in a program that gevent has patched.

gevent turns `threading.Thread` into a greenlet. The event loop must not be one: it would survive a fork,
stop whenever a caller computes, and appear to all other greenlets as their own running loop. So
the loop uses the originals of whatever gevent replaces, and only its callers use gevent. A program may be
patched at any time, so nothing here is decided on import.
"""

import _thread
import logging
import sys
import threading
from collections.abc import Callable
from importlib import import_module
from types import ModuleType
from typing import Any, Final

#: Seconds after which an unlimited wait lets pending signal handlers run.
_SIGNAL_CHECK_INTERVAL: Final = 1.0
#: The loggers that a client's event loop writes to. A filter does not apply to a logger's children.
_LOGGERS: Final = ("asyncio", "mosaik.client", "mosaik.tickets", "mosaik.transport")


def has_gevent() -> bool:
    """Return True if gevent has patched this process."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_anything_patched())


def unpatched(module: ModuleType, name: str) -> Any:
    """Return a module's attribute as it was before gevent patched it."""
    if has_gevent():
        return sys.modules["gevent.monkey"].get_original(module.__name__, name)
    return getattr(module, name)


def native_rlock() -> _thread.RLock:
    """Return a reentrant lock for native threads, which works even if gevent patches before or after."""
    lock: _thread.RLock = unpatched(_thread, "RLock")()
    return lock


def caller_liveness() -> Callable[[], bool]:
    """Return a function that tells whether the calling thread or greenlet is still running."""
    if not has_gevent():
        return threading.current_thread().is_alive
    # The thread object of a greenlet stays alive forever.
    greenlet = import_module("gevent").getcurrent()
    return lambda: not greenlet.dead


def forget_native_thread() -> None:
    """Unregister the calling thread, which `threading` did not start, just before it ends.

    gevent registers such a thread at its first log record, and unregisters it when its greenlet is freed.
    That can be so late in the interpreter's exit that gevent's callback fails and prints an error.
    """
    module: Any = threading
    module._active.pop(threading.get_ident(), None)


def forward_logs(when: Callable[[], bool]) -> None:
    """Pass each record that is logged while ``when()`` is true to a greenlet of the calling thread.

    This applies to the loggers that the client's event loop writes to. The application's log handlers use
    gevent's locks and sockets, which belong to the calling thread, so the loop's thread must not run them.
    """
    gevent = import_module("gevent")
    hub = gevent.get_hub()

    def forward(record: logging.LogRecord) -> bool:
        if not when():
            return True
        hub.loop.run_callback_threadsafe(gevent.spawn, handle, record)
        return False

    def handle(record: logging.LogRecord) -> None:
        logging.getLogger(record.name).handle(record)

    for name in _LOGGERS:
        logging.getLogger(name).filters.insert(0, forward)


class _WaitExpired(Exception):
    """The timeout of `wait_readable`. Its own class keeps it apart from the timeouts of the caller."""


def wait_readable(descriptor: int, timeout: float) -> bool:
    """Let other greenlets run until a socket is readable. Return False after ``timeout`` seconds."""
    try:
        import_module("gevent.socket").wait_read(descriptor, timeout, _WaitExpired())
    except _WaitExpired:
        return False
    return True


class Latch:
    """An event that any thread sets once, and that its creator waits for.

    Unlike a `threading.Event`, it stays usable if an exception such as `KeyboardInterrupt` interrupts a wait.
    """

    def __init__(self) -> None:
        self._lock = unpatched(_thread, "allocate_lock")()
        self._lock.acquire()
        self._wake: Callable[[], None] | None = None
        self.is_set = False

    def set(self) -> None:
        self.is_set = True
        self._lock.release()
        if (wake := self._wake) is not None:
            wake()

    def block(self, timeout: float | None = None) -> None:
        """Wait until the latch is set or ``timeout`` seconds pass, blocking this thread's greenlets too."""
        if timeout is not None:
            self._lock.acquire(timeout=timeout)
            return
        # A signal that arrives just before the wait does not end it. Its handler runs between two.
        while not self._lock.acquire(timeout=_SIGNAL_CHECK_INTERVAL):
            pass

    def wait(self, timeout: float | None = None) -> None:
        """Wait until the latch is set, or for ``timeout`` seconds. Other greenlets run meanwhile."""
        if not has_gevent():
            self.block(timeout)
            return
        woken = import_module("gevent.event").Event()
        hub = import_module("gevent").get_hub()
        # Without an active watcher, the hub would report this wait as a deadlock.
        with hub.loop.async_() as keep_alive:
            keep_alive.start(lambda: None)
            self._wake = lambda: hub.loop.run_callback_threadsafe(woken.set)
            if self._lock.locked():
                woken.wait(timeout)
