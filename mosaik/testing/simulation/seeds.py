"""Many seeds, on several processes, with the means that tell whether they reached anything."""

from __future__ import annotations

import multiprocessing
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Generator, Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Final

from mosaik.testing.simulation.world.scratch import remove_those_of

__all__ = ["MIN_SEEDS", "SeedResult", "Summary", "run_seeds"]

#: Fewer seeds than this are too few for means.
MIN_SEEDS: Final = 50
#: More failures than this tell a person nothing new.
_SHOWN: Final = 10


@dataclass
class SeedResult:
    """What one seed came to.

    Attributes:
        hash: of all that happened.
        steps: of all cores together.
        counts: what happened, and how often.
        violation: what it found; empty when it found nothing.
    """

    seed: int
    hash: int
    steps: int
    counts: Counter[str]
    violation: str = ""


@dataclass
class Summary:
    """What many seeds came to.

    Attributes:
        required: what must happen, and how often in a seed, on average; less, and a run proves too little.
        replay: the command that shows one seed again.
        seconds: real ones.
    """

    required: Mapping[str, float]
    replay: Callable[[int], str]
    seeds: int = 0
    steps: int = 0
    seconds: float = 0.0
    counts: Counter[str] = field(default_factory=Counter[str])
    failures: list[SeedResult] = field(default_factory=list[SeedResult])

    def add(self, outcome: SeedResult) -> None:
        """Takes one more."""
        self.seeds += 1
        self.steps += outcome.steps
        self.counts.update(outcome.counts)
        if outcome.violation:
            self.failures.append(outcome)

    @property
    def too_few_seeds(self) -> bool:
        """There are too few seeds to say whether they reach enough: `low_coverage` is empty whatever happened."""
        return bool(self.required) and self.seeds < MIN_SEEDS

    @property
    def low_coverage(self) -> list[str]:
        """What happened more seldom than it must."""
        if self.too_few_seeds:
            return []
        least = self.required.items()
        return [name for name, often in least if self.counts[name] < often * self.seeds]

    @property
    def passed(self) -> bool:
        """No rule was broken, and enough happened."""
        return not self.failures and not self.low_coverage

    @property
    def means(self) -> dict[str, float]:
        """How often each thing happened in a seed."""
        return {name: count / max(1, self.seeds) for name, count in sorted(self.counts.items())}

    def lines(self) -> Iterator[str]:
        """A report for people."""
        rate = self.seeds / self.seconds if self.seconds else 0.0
        yield f"{self.seeds} seeds, {self.steps} steps, {rate:.1f} seeds/s; means per seed:"
        for name, mean in self.means.items():
            yield f"  {name:<26}{mean:8.2f}"
        if self.too_few_seeds:
            yield f"too few seeds to say whether they reach enough: that takes {MIN_SEEDS}"
        for name in self.low_coverage:
            yield f"too tame: {name} happened less than {self.required[name]:g} times a seed"
        for failure in self.failures[:_SHOWN]:
            yield f"seed {failure.seed}: {failure.violation}"
            yield f"  replay: {self.replay(failure.seed)}"
        if (more := len(self.failures) - _SHOWN) > 0:
            yield f"and {more} seeds more"

    def report(self) -> dict[str, Any]:
        """The same for machines."""
        return {
            "seeds": self.seeds,
            "steps": self.steps,
            "seconds": round(self.seconds, 3),
            "means": {name: round(mean, 3) for name, mean in self.means.items()},
            "too_few_seeds": self.too_few_seeds,
            "low_coverage": self.low_coverage,
            "failures": [
                {
                    "seed": failure.seed,
                    "violation": failure.violation,
                    "hash": f"{failure.hash:08x}",
                    "replay": self.replay(failure.seed),
                }
                for failure in self.failures
            ],
            "passed": self.passed,
        }


def run_seeds(
    run: Callable[[int], SeedResult],
    start: int,
    seeds: int | None,
    *,
    seconds: float | None = None,
    workers: int = 2,
) -> Iterator[SeedResult]:
    """Runs consecutive seeds, in order.

    Args:
        run: runs one; a function that a worker process can be told by its name.
        start: the first.
        seeds: how many; None for as many as the time allows.
        seconds: start none after so many seconds of real time.
        workers: processes.

    Raises:
        BrokenProcessPool: one of them was killed.
        KeyboardInterrupt: Ctrl-C. It does not wait for the seeds that are under way.
    """
    deadline = time.monotonic() + seconds if seconds is not None else float("inf")
    numbers = _until(start, seeds, deadline)
    if workers <= 1:
        yield from map(run, numbers)
        return
    before = multiprocessing.active_children()
    ended = set[int]()
    interrupted = False

    def end_workers() -> None:
        for worker in multiprocessing.active_children():
            if worker not in before and worker.pid is not None:
                ended.add(worker.pid)
                worker.terminate()

    def interrupt() -> None:
        nonlocal interrupted
        interrupted = True
        end_workers()

    # Forked: starting an interpreter anew costs as much as several seeds.
    context = multiprocessing.get_context("fork")
    with _on_interrupt(interrupt):
        pool = ProcessPoolExecutor(workers, mp_context=context, initializer=_begin)
        try:
            # `map` would read all numbers at once, and the deadline with them.
            for outcome in _lazily(pool, run, numbers, workers):
                yield outcome
                if interrupted:
                    raise KeyboardInterrupt
        except BaseException:  # whoever stops looking, for whatever reason, needs no more seeds
            end_workers()
            if interrupted:
                raise KeyboardInterrupt from None  # how the workers ended is no news
            raise
        finally:
            pool.shutdown(cancel_futures=True)
            for worker in ended:
                remove_those_of(worker)


@contextmanager
def _on_interrupt(call: Callable[[], None]) -> Generator[None]:
    """Has Ctrl-C call something, and raise nothing.

    It would raise anywhere, and a pool that is left while it starts or ends may never let its process end.
    """
    before = signal.getsignal(signal.SIGINT)
    if threading.current_thread() is not threading.main_thread() or not callable(before):
        yield  # only the main thread hears of Ctrl-C, and what a script runs in the background does not
        return

    def interrupted(*_: object) -> None:
        call()

    signal.signal(signal.SIGINT, interrupted)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)


def _begin() -> None:
    """Ctrl-C tells whoever started this worker, and that one ends it.

    At once: an exception would be taken for the seed's outcome, or lost in a callback, and the worker go on.
    """
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)


def _until(start: int, seeds: int | None, deadline: float) -> Iterator[int]:
    seed = start
    while (seeds is None or seed < start + seeds) and time.monotonic() < deadline:
        yield seed
        seed += 1


def _lazily(
    pool: ProcessPoolExecutor,
    run: Callable[[int], SeedResult],
    numbers: Iterator[int],
    workers: int,
) -> Iterator[SeedResult]:
    """Keeps a few seeds under way per worker, and no more."""
    under_way = [pool.submit(run, seed) for seed in islice(numbers, 4 * workers)]
    while under_way:
        yield under_way.pop(0).result()
        following = next(numbers, None)
        if following is not None:
            under_way.append(pool.submit(run, following))
