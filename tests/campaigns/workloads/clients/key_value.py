"""The `KeyValue` machines of the checks in `calls`, `fencing` and `watchers`."""

import os
import signal
import time
from typing import Final

from mosaik.machines import KeyValue

__all__ = ["CLOCK_JUMPS", "JUMPED", "small", "with_jumping_clock", "with_long_history"]

#: The seconds by which each signal moves the wall clock.
CLOCK_JUMPS: Final = {signal.SIGUSR1: 3600, signal.SIGUSR2: -3600}
#: The line that a process logs at each jump.
JUMPED: Final = b"the wall clock has jumped\n"


def small() -> KeyValue:
    """Return a machine that keeps few events. An instrumented node hashes them after each command."""
    return KeyValue(history_events=16)


def with_long_history() -> KeyValue:
    """Return a machine that keeps the events which a watcher leaves unread during a restart."""
    return KeyValue(history_bytes=32 << 20)


def with_jumping_clock() -> KeyValue:
    """Return `small`, and let signals move this process's wall clock as Python sees it."""
    real_time_ns, offset = time.time_ns, 0

    def jump(signum: int, _: object) -> None:
        nonlocal offset
        offset += CLOCK_JUMPS[signal.Signals(signum)] * 10**9
        os.write(2, JUMPED)

    time.time_ns = lambda: real_time_ns() + offset
    time.time = lambda: time.time_ns() / 1e9
    for signum in CLOCK_JUMPS:
        signal.signal(signum, jump)
    return small()
