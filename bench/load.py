"""A closed-loop load generator: it starts a new operation whenever one completes."""

import asyncio
import time
from collections.abc import Callable
from typing import Final

import msgspec

__all__ = ["KEYS", "VALUE", "ClosedLoop", "Sample", "key_names"]

#: Every command writes this value to one of this many keys, about 128 bytes in total.
VALUE: Final = "v" * 112
KEYS: Final = 10_000
#: Seconds to wait for the last operations.
_DRAIN_TIMEOUT: Final = 10.0


def key_names() -> list[str]:
    """Return the `KEYS` keys, of 16 bytes each."""
    return [f"key-{number:012}" for number in range(KEYS)]


class Sample(msgspec.Struct, frozen=True):
    """One measurement.

    Attributes:
        rate: Operations acknowledged per second, from the warm-up's end to the last reply.
        p50: Their median latency in milliseconds.
        p99: The 99th percentile in milliseconds.
        failed: The number of failed operations.
        completed: The number of operations, including the warm-up.
        cpu: The seconds of CPU time that the client used for them.
    """

    rate: float
    p50: float
    p99: float
    failed: int
    completed: int
    cpu: float


class ClosedLoop:
    """Keeps operations in flight, and measures those that complete after the warm-up.

    Args:
        seconds: Duration of the measurement.
        warm_up: Seconds to run before measuring.
    """

    _send: Callable[[int], None]

    def __init__(self, seconds: float, warm_up: float) -> None:
        self._seconds, self._warm_up = seconds, warm_up
        self._begin = self._end = self._last = 0.0
        self._latencies: list[float] = []
        self._failed = self._sent = self._drained = 0

    async def run(self, send: Callable[[int], None], outstanding: int) -> Sample:
        """Run the load. ``send(number)`` starts an operation, and calls `done` when it completes."""
        cpu = time.process_time()
        self._send, self._sent = send, outstanding
        self._begin = time.perf_counter() + self._warm_up
        self._end = self._begin + self._seconds
        for number in range(outstanding):
            send(number)
        await asyncio.sleep(self._warm_up + self._seconds)
        while self._drained < outstanding:  # Poll, because `done` may run on another thread.
            if time.perf_counter() > self._end + _DRAIN_TIMEOUT:
                raise TimeoutError(f"operations were still unanswered after {_DRAIN_TIMEOUT:g} s")
            await asyncio.sleep(0.01)
        cpu = time.process_time() - cpu
        if not self._latencies:
            raise RuntimeError(f"no operation succeeded; {self._failed} failed")
        count = len(self._latencies)
        self._latencies.sort()
        p50, p99 = (1000 * self._latencies[count * percent // 100] for percent in (50, 99))
        return Sample(count / (self._last - self._begin), p50, p99, self._failed, self._sent, cpu)

    def done(self, started: float, succeeded: bool) -> None:
        """Record a completed operation, and start the next one unless the time is up."""
        now = time.perf_counter()
        if not succeeded:
            self._failed += 1
        elif now >= self._begin:
            self._latencies.append(now - started)
        if now >= self._end:
            self._last = now
            self._drained += 1
            return
        self._sent += 1
        self._send(self._sent - 1)
