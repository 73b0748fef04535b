"""The length of a rest, and which queries may run in it. Durations are reported, and not spent."""

import asyncio
from collections.abc import Callable
from types import SimpleNamespace

import pytest

from mosaik.protocol.calls.results import Pending
from mosaik.replica.requests.reads import ReadQueue
from mosaik.replica.requests.scheduler import (
    QueryScheduler,
    WaitingQuery,
    WriteProgress,
    scheduler_of,
)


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


#: The elapsed and the CPU seconds of a query.
QUICK, STALLED, COMPUTING, IDLE = (1e-5, 1e-5), (0.3, 1e-5), (0.3, 0.1), (5.0, 0.0)


@pytest.mark.parametrize(
    ("calls", "is_slow"),
    [
        pytest.param([*[QUICK] * 20, STALLED] * 5, False, id="preempted now and then"),
        pytest.param([QUICK, STALLED, IDLE, STALLED], False, id="preempted after a long time"),
        pytest.param([QUICK, STALLED] * 2, True, id="blocking often"),
        pytest.param([STALLED], True, id="blocking at once"),
        pytest.param([QUICK, COMPUTING], True, id="computing"),
    ],
)
async def test_a_query_is_not_blamed_for_a_busy_host(
    monkeypatch: pytest.MonkeyPatch, calls: list[tuple[float, float]], is_slow: bool
) -> None:
    spent = [0.0, 0.0]

    def spend(call: tuple[float, float]) -> None:
        spent[:] = spent[0] + call[0], spent[1] + call[1]

    clock = SimpleNamespace(monotonic=lambda: spent[0], thread_time=lambda: spent[1])
    for module in ReadQueue.__module__, QueryScheduler.__module__:
        monkeypatch.setattr(f"{module}.time", clock)
    loop = asyncio.get_running_loop()
    reads = ReadQueue(spend, 2.0, loop.call_soon)
    for call in calls:
        if call is IDLE:
            spend(call)
        else:
            reads.submit_weak(call, pending := Pending[None](loop=loop), loop.time())
            assert pending.done()
    assert scheduler_of(loop).is_contended == is_slow
