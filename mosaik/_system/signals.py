"""The signals that this process handles.

Windows has only two that come from outside: SIGINT for Ctrl-C, and SIGBREAK for Ctrl-Break, which takes
the place of SIGTERM here. Its event loops have no `add_signal_handler`.

Every command imports this module, so it does not import asyncio.
"""

import os
import signal
import sys
import threading
from collections.abc import Callable, Generator, Iterable
from contextlib import ExitStack, contextmanager, suppress
from types import FrameType
from typing import TYPE_CHECKING, Final

from mosaik._system.forks import in_forked_child
from mosaik._system.held_signals import take_held

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

if sys.platform == "win32":
    _TERMINATE: Final = signal.SIGBREAK
    HANGUP_SIGNALS: Final[tuple[int, ...]] = ()
    OTHER_SIGNALS: Final[tuple[int, ...]] = ()
else:
    _TERMINATE: Final = signal.SIGTERM
    HANGUP_SIGNALS: Final[tuple[int, ...]] = (signal.SIGHUP,)
    #: What else a parent forwards to a command.
    OTHER_SIGNALS: Final[tuple[int, ...]] = (
        signal.SIGQUIT,
        signal.SIGUSR1,
        signal.SIGUSR2,
        signal.SIGWINCH,
    )
STOP_SIGNALS: Final = (signal.SIGINT, _TERMINATE)


def on_signals(
    loop: AbstractEventLoop, signums: Iterable[int], callback: Callable[[], object]
) -> None:
    """Run a callback on the main thread's event loop whenever one of the signals arrives.

    The callback also runs for a signal that arrived earlier, and that `mosaik._system.held_signals` deferred.
    """

    def schedule(*_: object) -> None:
        with suppress(RuntimeError):  # The loop is closed, and the process is about to exit.
            loop.call_soon_threadsafe(callback)

    for signum in signums:
        try:
            loop.add_signal_handler(signum, callback)
        except NotImplementedError:
            signal.signal(signum, schedule)
        if take_held(signum):
            loop.call_soon(callback)


def ignore_signals(signums: Iterable[int]) -> None:
    """Install a handler that does nothing for these signals. Unlike `SIG_IGN`, children do not inherit it."""
    for signum in signums:
        signal.signal(signum, lambda _signum, _frame: None)


def reset_signals_after_fork() -> None:
    """Reset signal handling in each forked child, so that its signals do not wake the parent's loop."""

    def reset() -> None:
        signal.set_wakeup_fd(-1)
        for signum in (*STOP_SIGNALS, *HANGUP_SIGNALS):
            signal.signal(signum, signal.SIG_DFL)

    in_forked_child(reset)


@contextmanager
def interrupted_by_sigterm() -> Generator[None]:
    """Treat SIGTERM like Ctrl-C, so that commands clean up or report unfinished work."""
    if threading.current_thread() is not threading.main_thread():
        yield  # only the main thread can install signal handlers
        return
    process = os.getpid()

    def interrupt(signum: int, frame: FrameType | None) -> None:
        if os.getpid() != process:  # a forked worker: terminate immediately
            signal.signal(signum, signal.SIG_DFL)
            signal.raise_signal(signum)
        # A script's background jobs ignore SIGINT, so call the handler instead of sending the
        # signal.
        handler = signal.getsignal(signal.SIGINT)
        (handler if callable(handler) else signal.default_int_handler)(signal.SIGINT, frame)

    previous = signal.signal(_TERMINATE, interrupt)
    try:
        yield
    finally:
        signal.signal(_TERMINATE, previous)


@contextmanager
def interrupted_at_once() -> Generator[None]:
    """Make Ctrl-C raise `KeyboardInterrupt` immediately within the block, even under `asyncio.run`.

    `asyncio.run` would only cancel its task, which has no effect until a blocking call has returned.
    """
    with ExitStack() as stack:
        with suppress(ValueError):  # Only the main thread handles signals.
            previous = signal.signal(signal.SIGINT, signal.default_int_handler)
            stack.callback(signal.signal, signal.SIGINT, previous)
        yield


@contextmanager
def deferring_interrupt() -> Generator[Callable[[], None]]:
    """Defer the `KeyboardInterrupt` of the first Ctrl-C until the block calls the yielded function, or ends.

    A second Ctrl-C raises it immediately.
    """
    is_interrupted = False

    def raise_if_interrupted() -> None:
        if is_interrupted:
            raise KeyboardInterrupt

    def hold(_signum: int, _frame: FrameType | None) -> None:
        nonlocal is_interrupted
        raise_if_interrupted()
        is_interrupted = True

    with ExitStack() as stack:
        with suppress(ValueError):  # Only the main thread handles signals.
            previous = signal.signal(signal.SIGINT, hold)
            stack.callback(signal.signal, signal.SIGINT, previous)
        yield raise_if_interrupted
    raise_if_interrupted()
