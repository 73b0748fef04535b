"""Defers the signals that reach ``mosaik node`` before its event loop can handle them.

Without a handler, SIGHUP would end a node that is still importing, and PID 1 would not even get SIGTERM. The
handler here only records the signal, which is then said to be held. `mosaik._system.signals.on_signals`
delivers it later. Blocking the signals would defer them too, but child programs inherit a blocked signal,
while they inherit no handler. The stop signals are SIGINT and SIGTERM, or SIGBREAK on Windows.

This module is imported before the handler is installed, so it imports next to nothing.
"""

import signal
import sys
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

if sys.platform == "win32":
    _STOPS: Final[tuple[int, ...]] = (signal.SIGINT, signal.SIGBREAK)
    _HANGUPS: Final[tuple[int, ...]] = ()
else:
    _STOPS: Final[tuple[int, ...]] = (signal.SIGINT, signal.SIGTERM)
    _HANGUPS: Final[tuple[int, ...]] = (signal.SIGHUP,)

_held: Final[set[int]] = set()
_interrupting: Final[set[int]] = set()


class StopRequested(KeyboardInterrupt):
    """Raised if SIGINT or SIGTERM arrives while the node is starting and has not opened anything yet."""


def _hold(signum: int, _frame: object) -> None:
    _held.add(signum)
    if signum in _interrupting:
        raise StopRequested


@contextmanager
def holding_signals() -> Generator[None]:
    """Defer SIGHUP and the stop signals while the block runs.

    A signal that is being ignored, as under nohup, stays ignored.
    """
    with ExitStack() as undo:
        undo.callback(_held.clear)
        with suppress(ValueError):  # Only the main thread handles signals.
            for signum in (*_STOPS, *_HANGUPS):
                if signal.getsignal(signum) is not signal.SIG_IGN:
                    undo.callback(signal.signal, signum, signal.signal(signum, _hold))
        yield


def unblock_signals() -> None:
    """Unblock SIGHUP, SIGINT and SIGTERM, which delivers any that are pending. Install their handlers first.

    The kernel drops a signal for PID 1 that has no handler yet, unless the signal is blocked. So mosaik's
    container image starts Python with these signals blocked.
    """
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_UNBLOCK, (*_STOPS, *_HANGUPS))


def take_held(signum: int) -> bool:
    """Return True if this signal arrived while signals were deferred, and clear the record of it."""
    is_held = signum in _held
    _held.discard(signum)
    return is_held


@contextmanager
def stoppable() -> Generator[None]:
    """Raise `StopRequested` if SIGINT or SIGTERM was deferred before the block, or arrives within it."""
    try:
        _interrupting.update(_STOPS)
        if _held.intersection(_STOPS):
            raise StopRequested
        yield
    finally:
        _interrupting.clear()
