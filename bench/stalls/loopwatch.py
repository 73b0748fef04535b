"""Measures how long an event loop stalls, using a timer on that loop.

The timer is due every millisecond. Any further delay is a stall: a long callback, a blocking call,
a garbage collection, or another thread that holds the GIL.

With more processes than the machine has cores, a runnable thread may also wait for a core.
That is not the loop's fault. The kernel records this run-queue wait, and it is subtracted. Only
Python threads are considered, since only they can block the loop. The loop thread's own CPU time is
never subtracted.
"""

import asyncio
import os
import threading
from collections.abc import Callable, Iterable
from time import perf_counter, thread_time
from typing import Final

import msgspec

__all__ = ["LoopWatch", "Stall", "worst"]

#: The timer's interval, in seconds.
TICK: Final = 0.001
#: The shortest stall that is recorded, in seconds, and the number of stalls that are kept.
_SHORTEST: Final = 0.002
_KEPT: Final = 20


class Stall(msgspec.Struct, frozen=True, order=True):
    """One stall of a loop. Stalls are ordered by length.

    Attributes:
        seconds: The length without the run-queue wait.
        elapsed: The length in wall time.
        busy: The loop thread's CPU time during the stall.
        progress: The progress of the work at its end.
        work: The progress that was made during it. A slower computer makes no more.
    """

    seconds: float
    elapsed: float
    busy: float
    progress: int = 0
    work: int = 0

    @property
    def blocked(self) -> float:
        """The seconds in which the loop neither computed nor waited for a core."""
        return self.seconds - self.busy


def worst(stalls: Iterable[Stall]) -> Stall:
    """Return the longest stall, or one of zero length if there is none."""
    return max(stalls, default=Stall(0.0, 0.0, 0.0))


class LoopWatch:
    """Watches the running event loop until `close` is called.

    Args:
        progress: Returns the progress of the work, such as the number of applied commands.
    """

    def __init__(self, progress: Callable[[], int] = lambda: 0) -> None:
        self._progress = progress
        self._schedstat_fds: dict[int, int] = {}
        self._stalls: list[Stall] = []
        self._loop = asyncio.get_running_loop()
        # Start at the next iteration, so that the caller's current callback is not measured.
        self._timer: asyncio.Handle = self._loop.call_soon(self._begin)

    def stalls(self) -> list[Stall]:
        """Return the longest stalls so far, longest first."""
        return sorted(self._stalls, reverse=True)

    def clear(self) -> None:
        """Discard the stalls recorded so far."""
        self._stalls.clear()

    def close(self) -> None:
        """Stop watching."""
        self._timer.cancel()
        for fd in self._schedstat_fds.values():
            os.close(fd)
        self._schedstat_fds.clear()

    def _begin(self) -> None:
        self._waits, self._busy = self._read_waits(), thread_time()
        self._sleep()

    def _sleep(self) -> None:
        # Use a plain timer callback. A task would wake one iteration later.
        self._before, self._progress_before = perf_counter(), self._progress()
        self._timer = self._loop.call_later(TICK, self._on_timer)

    def _on_timer(self) -> None:
        elapsed = perf_counter() - self._before - TICK
        waits_before, self._waits = self._waits, self._read_waits()
        busy_before, self._busy = self._busy, thread_time()
        if elapsed > _SHORTEST:
            # A new thread has no earlier wait time.
            waited = sum(wait - waits_before.get(thread, 0) for thread, wait in self._waits.items())
            self._record(elapsed, self._busy - busy_before, waited / 1e9)
        self._sleep()

    def _record(self, elapsed: float, busy: float, waited: float) -> None:
        # The waits of two threads can overlap, so their sum may be too large.
        seconds = max(elapsed - waited, busy - TICK)
        progress = self._progress()
        self._stalls.append(
            Stall(seconds, elapsed, busy, progress, progress - self._progress_before)
        )
        if len(self._stalls) > 2 * _KEPT:
            self._stalls = self.stalls()[:_KEPT]

    def _read_waits(self) -> dict[int, int]:
        """Return each thread's total run-queue wait, in nanoseconds."""
        waits: dict[int, int] = {}
        for thread in threading.enumerate():
            number = thread.native_id
            if number is None:
                continue
            try:
                waits[number] = int(self._read_schedstat(number).split()[1])
            except OSError:
                # The thread has exited, or the kernel has no scheduler statistics.
                if (closed := self._schedstat_fds.pop(number, None)) is not None:
                    os.close(closed)
        return waits

    def _read_schedstat(self, thread: int) -> bytes:
        """Read a thread's scheduler statistics: its CPU time and its run-queue wait."""
        fd = self._schedstat_fds.get(thread)
        if fd is None:
            path = f"/proc/self/task/{thread}/schedstat"
            fd = self._schedstat_fds[thread] = os.open(path, os.O_RDONLY)
        return os.pread(fd, 128, 0)
