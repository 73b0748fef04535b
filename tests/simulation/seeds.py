"""Run many seeds in parallel processes, and summarize their failures and coverage."""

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

from tests.simulation.world.scratch import remove_scratch_of

__all__ = ["EXCUSED", "MIN_SEEDS", "SeedResult", "Summary", "run_seeds"]

#: Coverage is checked only for at least this many seeds. Means over fewer are too noisy.
MIN_SEEDS: Final = 50
#: The start of the name of a counter that says why a seed need not recover. A seed has at most one.
EXCUSED: Final = "excused: "
#: The maximum number of failures that the text report lists.
_MAX_LISTED: Final = 10


@dataclass
class SeedResult:
    """The result of one run.

    Attributes:
        seed: The seed of the run.
        hash: CRC-32 of the trace. Identical runs have the same hash.
        steps: Total number of steps of all consensus cores.
        counts: Coverage counters: how often each kind of event occurred.
        violation: A description of the violated property, or an empty string if the run passed.
    """

    seed: int
    hash: int
    steps: int
    counts: Counter[str]
    violation: str = ""


@dataclass
class Summary:
    """The combined results of a batch of seeds.

    Attributes:
        min_coverage: The minimum mean per seed of each coverage counter.
        replay: Returns the shell command that repeats a seed.
        seeds: Number of results added.
        steps: Total number of consensus steps.
        seconds: Real time that the batch took. The caller sets it.
        counts: The sum of all coverage counters.
        failures: The results that have a violation.
    """

    min_coverage: Mapping[str, float]
    replay: Callable[[int], str]
    seeds: int = 0
    steps: int = 0
    seconds: float = 0.0
    counts: Counter[str] = field(default_factory=Counter[str])
    failures: list[SeedResult] = field(default_factory=list[SeedResult])

    def add(self, result: SeedResult) -> None:
        """Add the result of one seed."""
        self.seeds += 1
        self.steps += result.steps
        self.counts.update(result.counts)
        if result.violation:
            self.failures.append(result)

    @property
    def too_few_seeds(self) -> bool:
        """Whether the batch is too small for a coverage check. `low_coverage` is then empty."""
        return bool(self.min_coverage) and self.seeds < MIN_SEEDS

    @property
    def low_coverage(self) -> list[str]:
        """The names of the counters whose mean is below its minimum."""
        if self.too_few_seeds:
            return []
        minimums = self.min_coverage.items()
        return [name for name, minimum in minimums if self.counts[name] < minimum * self.seeds]

    @property
    def passed(self) -> bool:
        """Whether no seed failed and no counter is below its minimum."""
        return not self.failures and not self.low_coverage

    @property
    def means(self) -> dict[str, float]:
        """The mean per seed of each coverage counter."""
        return {name: count / max(1, self.seeds) for name, count in sorted(self.counts.items())}

    def lines(self) -> Iterator[str]:
        """Yield the lines of a text report."""
        rate = self.seeds / self.seconds if self.seconds else 0.0
        yield f"{self.seeds} seeds, {self.steps} steps, {rate:.1f} seeds/s; means per seed:"
        for name, mean in self.means.items():
            if not name.startswith(EXCUSED):
                yield f"  {name:<30}{mean:8.2f}"
        excused = Counter({name: n for name, n in self.counts.items() if name.startswith(EXCUSED)})
        if excused:
            total = excused.total()
            yield f"{total} seeds ({total / self.seeds:.1%}) ended in an excused standstill:"
        for name, count in excused.most_common():
            yield f"  {count:5} {name.removeprefix(EXCUSED)}"
        if self.too_few_seeds:
            yield f"coverage was not checked: that needs at least {MIN_SEEDS} seeds"
        for name in self.low_coverage:
            yield f"low coverage: the mean of '{name}' is below {self.min_coverage[name]:g} per seed"
        for failure in self.failures[:_MAX_LISTED]:
            yield f"seed {failure.seed}: {failure.violation}"
            yield f"  replay: {self.replay(failure.seed)}"
        if (unlisted := len(self.failures) - _MAX_LISTED) > 0:
            yield f"{unlisted} more seeds failed"

    def report(self) -> dict[str, Any]:
        """Return the report as a JSON-serializable dictionary."""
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
    """Run consecutive seeds and yield their results in seed order.

    Args:
        run: Runs one seed, for example `run_seed`. It must be picklable.
        start: The first seed.
        seeds: Number of seeds, or None for no limit.
        seconds: Real time after which no further seed is started.
        workers: Number of worker processes. With 1, the seeds run in the calling process.

    Raises:
        BrokenProcessPool: A worker process was killed.
        KeyboardInterrupt: Ctrl-C was pressed. Seeds that are still running are terminated.
    """
    deadline = time.monotonic() + seconds if seconds is not None else float("inf")
    numbers = _seed_numbers(start, seeds, deadline)
    if workers <= 1:
        yield from map(run, numbers)
        return
    other_children = multiprocessing.active_children()
    terminated = set[int]()
    interrupted = False

    def terminate_workers() -> None:
        for worker in multiprocessing.active_children():
            if worker not in other_children and worker.pid is not None:
                terminated.add(worker.pid)
                worker.terminate()

    def interrupt() -> None:
        nonlocal interrupted
        interrupted = True
        terminate_workers()

    # Fork, because starting a new interpreter costs as much as several seeds.
    context = multiprocessing.get_context("fork")
    with _on_interrupt(interrupt):
        pool = ProcessPoolExecutor(workers, mp_context=context, initializer=_init_worker)
        try:
            for result in _map_lazily(pool, run, numbers, workers):
                yield result
                if interrupted:
                    raise KeyboardInterrupt
        except BaseException:  # includes GeneratorExit, when the caller stops iterating
            terminate_workers()
            if interrupted:
                raise KeyboardInterrupt from None  # the broken pool is only a consequence
            raise
        finally:
            pool.shutdown(cancel_futures=True)
            for pid in terminated:
                remove_scratch_of(pid)


@contextmanager
def _on_interrupt(callback: Callable[[], None]) -> Generator[None]:
    """Call `callback` on Ctrl-C instead of raising `KeyboardInterrupt`.

    The exception could be raised anywhere. If it interrupts a pool that is starting or shutting down,
    the process may hang on exit.
    """
    previous = signal.getsignal(signal.SIGINT)
    if threading.current_thread() is not threading.main_thread() or not callable(previous):
        yield  # only the main thread receives SIGINT, and a script's background jobs ignore it
        return

    def handler(*_: object) -> None:
        callback()

    signal.signal(signal.SIGINT, handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, previous)


def _init_worker() -> None:
    """Make a worker ignore Ctrl-C and die on SIGTERM, which the parent sends.

    An exception would not stop the worker: it would become the seed's result or be lost in a callback.
    """
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)


def _seed_numbers(start: int, seeds: int | None, deadline: float) -> Iterator[int]:
    seed = start
    while (seeds is None or seed < start + seeds) and time.monotonic() < deadline:
        yield seed
        seed += 1


def _map_lazily(
    pool: ProcessPoolExecutor,
    run: Callable[[int], SeedResult],
    numbers: Iterator[int],
    workers: int,
) -> Iterator[SeedResult]:
    """Submit a few seeds per worker at a time. `pool.map` would submit all before the deadline passes."""
    pending = [pool.submit(run, seed) for seed in islice(numbers, 4 * workers)]
    while pending:
        yield pending.pop(0).result()
        seed = next(numbers, None)
        if seed is not None:
            pending.append(pool.submit(run, seed))
