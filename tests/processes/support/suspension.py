"""Suspending a node as a hypervisor does: its monotonic clock stops along with the process.

After SIGSTOP the clock has moved on, so a resumed leader finds its timers expired and steps down. A
suspended leader still believes that it has just heard from its followers.

The nodes must be started with ``Cluster(..., wrapper=WRAPPER)``, which runs this file around them. It
replaces `time.monotonic`, and hides uvloop, whose clock cannot be replaced.
"""

import os
import runpy
import signal
import sys
import time
from typing import Final

__all__ = ["SUSPEND", "WRAPPER", "allow_suspension"]

#: ``-P`` keeps this directory out of the node's import path.
WRAPPER: Final = (sys.executable, "-P", __file__)
#: The signal that suspends such a node. SIGCONT resumes it.
SUSPEND: Final = signal.SIGTSTP


class _Clock:
    """A monotonic clock that omits the time during which the process was suspended."""

    def __init__(self) -> None:
        self._real = time.monotonic
        #: The seconds omitted so far, and the reading at which the clock stands, if it does.
        self._state: tuple[float, float | None] = (0.0, None)

    def __call__(self) -> float:
        while True:
            state, now = self._state, self._real()
            if state is self._state:  # Otherwise a suspension came in between.
                omitted, stopped_at = state
                return now - omitted if stopped_at is None else stopped_at

    def suspend(self, *_: object) -> None:
        stopped_at = self()
        self._state = (0.0, stopped_at)
        signal.raise_signal(signal.SIGSTOP)
        self._state = (self._real() - stopped_at, None)


def allow_suspension() -> None:
    """Let `SUSPEND` suspend this process. Call it before the process has an event loop."""
    time.monotonic = clock = _Clock()
    signal.signal(SUSPEND, clock.suspend)
    sys.modules["uvloop"] = None  # type: ignore[assignment]  # makes the import fail


def _main() -> None:
    """Run the command line ``python -m MODULE ...`` that follows this file's name."""
    allow_suspension()
    sys.argv = sys.argv[3:]
    sys.path.insert(0, os.getcwd())  # as -m does
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    _main()
