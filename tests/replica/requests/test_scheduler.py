"""The length of a rest, and which queries may run in it. Durations are reported, and not spent."""

import asyncio
from collections.abc import Callable

import pytest

from mosaik.replica.requests.scheduler import QueryScheduler, WaitingQuery, WriteProgress


class Writer:
    """A group whose progress is a function of the number of pauses that have ended."""

    def __init__(self, progress: Callable[[int], WriteProgress]) -> None:
        self._progress = progress
        self.pauses = -1

    def write_progress(self) -> WriteProgress:
        self.pauses += 1
        return self._progress(self.pauses)


#: The progress, and the pauses of the first and of a later rest.
RESTS: dict[str, tuple[Callable[[int], WriteProgress], int, int]] = {
    "idle": (lambda n: WriteProgress(0, 0, False), 1, 1),
    "brief writes": (lambda n: WriteProgress(n, n, False), 2, 10),
    "steady writes": (lambda n: WriteProgress(n + 1, n, True), 2, 10),
    "another member is busy": (lambda n: WriteProgress(1, int(n >= 12), n < 12), 12, 12),
    "no quorum": (lambda n: WriteProgress(1, 0, True), 20, 20),
}


@pytest.mark.parametrize("load", RESTS)
async def test_rest_lasts_while_writes_need_it_but_always_ends(load: str) -> None:
    progress, first, later = RESTS[load]
    scheduler, writer, done = QueryScheduler(), Writer(progress), asyncio.Event()
    scheduler.writers.add(writer)
    rests: list[int] = []

    def run_slow() -> None:
        rests.append(writer.pauses)
        writer.pauses = -1
        scheduler.record("caller", int, 0.05)

    scheduler.record("caller", int, 0.05)
    for run in (run_slow, lambda: rests.append(writer.pauses), done.set):
        scheduler.add(WaitingQuery("caller", int, run))
    await done.wait()
    assert rests == [first, later]
    assert not scheduler.is_contended


async def test_fast_methods_run_in_a_rest_until_one_of_them_is_slow() -> None:
    scheduler = QueryScheduler()
    scheduler.record("a", int, 0.5)
    assert not scheduler.may_run("b", str)
    scheduler.record("b", str, 0.001)
    scheduler.record("b", bytes, 0.001)
    assert scheduler.may_run("b", str)
    assert not scheduler.may_run("a", str)
    scheduler.record("b", bytes, 0.5)
    assert not scheduler.may_run("b", str)


async def test_queries_in_close_succession_count_as_one_slow_query() -> None:
    scheduler = QueryScheduler()
    for _ in range(3):
        scheduler.record("a", int, 0.019)
        assert not scheduler.is_contended
        await asyncio.sleep(0.1)
    scheduler.record("a", int, 0.019)
    scheduler.record("a", int, 0.019)
    assert scheduler.is_contended
