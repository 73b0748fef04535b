"""A closed-loop load generator and its measurements.

Each system's client is a separate process. It keeps a fixed number of commands in flight, by
sending a new command whenever one completes.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from statistics import median, quantiles
from typing import Final

import msgspec

__all__ = ["KEYS", "VALUE", "ClosedLoop", "Sample", "Summary", "summarize"]

#: Every command writes this value to one of this many keys, about 128 bytes in total.
VALUE: Final = "v" * 112
KEYS: Final = 10_000


class Sample(msgspec.Struct, frozen=True):
    """One measurement.

    Attributes:
        rate: Commands acknowledged per second.
        p50: Median latency in milliseconds.
        p99: 99th percentile latency in milliseconds.
        failed: Number of failed commands.
    """

    rate: float
    p50: float
    p99: float
    failed: int = 0

    @classmethod
    def of(cls, latencies: list[float], seconds: float, failed: int = 0) -> Sample:
        """Build a sample from the latencies, in seconds, of the commands acknowledged within ``seconds``."""
        if len(latencies) < 2:
            return cls(len(latencies) / seconds, float("nan"), float("nan"), failed)
        cuts = quantiles(latencies, n=100)
        return cls(len(latencies) / seconds, cuts[49] * 1000, cuts[98] * 1000, failed)


class Summary(msgspec.Struct, frozen=True):
    """The medians of several samples, with the lowest and highest rate."""

    rate: float
    low: float
    high: float
    p50: float
    p99: float
    failed: int


def summarize(samples: list[Sample]) -> Summary:
    """Return the median of each figure, and the range of the rate."""
    rates = [sample.rate for sample in samples]
    return Summary(
        median(rates),
        min(rates),
        max(rates),
        median(sample.p50 for sample in samples),
        median(sample.p99 for sample in samples),
        sum(sample.failed for sample in samples),
    )


class ClosedLoop:
    """Keeps commands in flight, and measures those that complete after the warm-up.

    Args:
        send: Sends the command with this number, and calls `done` when it completes.
        seconds: Duration of the measurement.
        warm_up: Seconds to run before measuring.
    """

    def __init__(self, send: Callable[[int], None], seconds: float, warm_up: float) -> None:
        self._send = send
        self._begin = time.perf_counter() + warm_up
        self._end = self._begin + seconds
        self._seconds = seconds
        self._latencies: list[float] = []
        self._failed = 0
        self._sent = 0
        self._ended = 0

    def start(self, outstanding: int) -> None:
        """Send the first commands."""
        for _ in range(outstanding):
            self._next()

    def _next(self) -> None:
        self._sent += 1
        self._send(self._sent)

    def done(self, started: float, succeeded: bool) -> None:
        """Record a completed command, and send the next one unless the time is up."""
        now = time.perf_counter()
        self._ended += 1
        if self._begin <= now < self._end:
            if succeeded:
                self._latencies.append(now - started)
            else:
                self._failed += 1
        if now < self._end:
            self._next()

    @property
    def finished(self) -> bool:
        """Whether the time is up and every command has completed."""
        return self._ended == self._sent and time.perf_counter() >= self._end

    def sample(self) -> Sample:
        """Return the measurement."""
        return Sample.of(self._latencies, self._seconds, self._failed)
