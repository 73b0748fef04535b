"""Holds the signals that reach ``mosaik node`` before its event loop handles them.

Without a handler, SIGHUP would end a node that is still importing, and PID 1 would not even get SIGTERM.
The handler here only takes note, and `mosaik._system.signals.on_signals` delivers the note. Blocking the
signals would do the same, but other programs inherit a blocked signal, and no handler.

This module is imported before the signals are held, so it imports next to nothing.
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
    """A stop signal has arrived before the node had opened anything."""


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
    """Receive SIGHUP and the stop signals, also those that have waited since before this program began.

    The kernel drops a signal for PID 1 that has no handler yet, unless it is blocked. So the image
    starts Python with them blocked. Install the handlers first.
    """
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_UNBLOCK, (*_STOPS, *_HANGUPS))


def take_held(signum: int) -> bool:
    """Return True, once, if this signal has been held."""
    is_held = signum in _held
    _held.discard(signum)
    return is_held


@contextmanager
def stoppable() -> Generator[None]:
    """Raise `StopRequested` at a stop signal that is held already, or arrives within the block."""
    try:
        _interrupting.update(_STOPS)
        if _held.intersection(_STOPS):
            raise StopRequested
        yield
    finally:
        _interrupting.clear()
