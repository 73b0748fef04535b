"""Distinguishes the SIGHUP that a closed terminal causes from a SIGHUP that asks for a reload.

The signals look alike, and either may come from a shell. But only the first kind comes with the loss of the
controlling terminal. The order varies: some emulators signal the shell first, and close the terminal
afterwards. So a process ends if the two happen within a few seconds of each other. A process that loses its
terminal without a signal, as after ``disown``, keeps running, and later signals are reloads again.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from mosaik._system.inheritance import at_start, has_terminal
from mosaik._system.signals import HANGUP_SIGNALS, on_signals

#: Seconds between two looks at the terminal.
_INTERVAL: Final = 0.5
#: How many looks may lie between the signal and the loss. Unlike a time, the count pauses at Ctrl-Z.
_WINDOW: Final = 10


def on_hangup(
    loop: asyncio.AbstractEventLoop, *, reload: Callable[[], object], end: Callable[[], object]
) -> None:
    """Call ``end`` when the terminal is closed, and ``reload`` at any other SIGHUP.

    Under ``nohup``, every SIGHUP is a reload.
    """
    start = at_start()
    if start.had_terminal and start.ignored_signals.isdisjoint(HANGUP_SIGNALS):
        on_signals(loop, HANGUP_SIGNALS, _TerminalWatch(loop, reload, end).on_signal)
    else:
        on_signals(loop, HANGUP_SIGNALS, reload)


class _TerminalWatch:
    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        reload: Callable[[], object],
        end: Callable[[], object],
    ) -> None:
        self._loop: Final = loop
        self._reload: Final = reload
        self._end: Final = end
        self._looks_since_signal = _WINDOW
        self._looks_since_loss = 0
        loop.call_later(_INTERVAL, self._look)

    def on_signal(self) -> None:
        if self._looks_since_loss < _WINDOW and not has_terminal():
            self._end()
        else:
            self._looks_since_signal = 0
            self._reload()

    def _look(self) -> None:
        if not has_terminal():
            self._looks_since_loss += 1
            if self._looks_since_signal < _WINDOW:
                self._end()
                return
        self._looks_since_signal += 1
        if self._looks_since_loss < _WINDOW:
            self._loop.call_later(_INTERVAL, self._look)
