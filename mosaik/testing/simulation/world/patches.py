"""What the shipped code asks its surroundings for, answered by the simulation while it runs.

The core takes time and chance as arguments. The driver around it asks the system: for the time, for random
bytes, for a thread to write with, for a store by its URL. All of that is here, and nowhere else.
"""

from __future__ import annotations

import logging
import os
import random
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Any, Final, Protocol

from mosaik.consensus import Consensus
from mosaik.groups.runtime import lifecycle
from mosaik.groups.runtime.log import open
from mosaik.storage import writer
from mosaik.storage.contract import Store
from mosaik.testing.simulation.world.scheduler import Scheduler
from mosaik.testing.simulation.world.writer import SimWorker

__all__ = ["Surroundings", "surrounded"]

#: What the calendar says when nobody's clock is asked: some day in 2026.
EPOCH_MS: Final = 1_790_000_000_000
#: Seconds that some work takes at most between two looks at the stopwatch.
_WORK: Final = 0.0008


class Surroundings(Protocol):
    """Whoever runs the simulation."""

    @property
    def scheduler(self) -> Scheduler: ...

    @property
    def entropy(self) -> random.Random: ...

    @property
    def tail_entries(self) -> int:
        """How many of the newest entries are kept in memory."""
        ...

    @property
    def core(self) -> Callable[..., Consensus]:
        """What makes a replica's core."""
        ...

    def synced(self, descriptor: int) -> None:
        """What a file holds is durable from now on."""
        ...

    def open_storage(self, url: str, **_: Any) -> Store:
        """Opens the store of a node."""
        ...


@contextmanager
def surrounded(by: Surroundings) -> Generator[None]:
    """Answers from the simulation until it is left."""

    def seconds() -> float:
        loop = by.scheduler.inside
        return loop.time() if loop is not None else by.scheduler.now

    worked, stopwatch = 0.0, random.Random(by.entropy.random())

    def work() -> float:
        """A stopwatch; each look at it shows up to a millisecond more, as if the work had taken that long."""
        nonlocal worked
        worked += stopwatch.random() * _WORK
        return seconds() + worked

    def calendar_ms() -> int:
        loop = by.scheduler.inside
        return loop.calendar_ms() if loop is not None else EPOCH_MS + int(by.scheduler.now * 1000)

    replaced: list[tuple[Any, str, Any]] = [
        (time, "monotonic", seconds),
        (time, "perf_counter", work),
        (time, "time_ns", lambda: calendar_ms() * 1_000_000),
        (time, "time", lambda: calendar_ms() / 1000),
        (os, "urandom", by.entropy.randbytes),
        (os, "fdatasync", by.synced),
        (writer, "Worker", SimWorker),
        (open, "open_unrecorded", by.open_storage),
        (open, "_NEWEST_ENTRIES", by.tail_entries),
        (lifecycle, "Consensus", by.core),
    ]
    before = [(module, name, getattr(module, name)) for module, name, _ in replaced]
    chance, disabled = random.getstate(), logging.root.manager.disable
    workers = dict(writer.workers)
    try:
        for module, name, value in replaced:
            setattr(module, name, value)
        random.seed(by.entropy.random())
        logging.disable(logging.CRITICAL)  # thousands of faults are not news
        yield
    finally:
        for module, name, value in before:
            setattr(module, name, value)
        random.setstate(chance)
        logging.disable(disabled)
        writer.workers.clear()
        writer.workers.update(workers)
