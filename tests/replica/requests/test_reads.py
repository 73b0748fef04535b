"""Strong queries run only on a state that has applied the confirmed read index."""

import asyncio
from collections.abc import Callable
from typing import Any, Final

import pytest

from mosaik.errors import GroupTerminated, QueryOffline
from mosaik.protocol.calls.results import Pending
from mosaik.replica.requests.reads import ReadQueue
from mosaik.replica.turns import SLICE


class QueryClock:
    """Only a slow query advances it, so a busy computer ends no time slice."""

    seconds = 0.0

    def perf_counter(self) -> float:
        return self.seconds

    monotonic = thread_time = perf_counter


CLOCK: Final = QueryClock()


@pytest.fixture(autouse=True)
def use_query_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(f"{ReadQueue.__module__}.time", CLOCK)
    monkeypatch.setattr("mosaik.replica.requests.scheduler.time", CLOCK)


class ReadHarness:
    def __init__(self) -> None:
        self.state = 0
        self.scheduled: list[Callable[[], None]] = []
        self.reads = ReadQueue(self.evaluate, timeout=2.0, call_soon=self.scheduled.append)

    def evaluate(self, query: Any) -> Any:
        if query == "bad":
            raise KeyError(query)
        if query == "slow":
            CLOCK.seconds += 1.5 * SLICE
        if query == "nothing left":
            return next(iter(()))
        return self.state

    def submit(self, query: str = "?") -> Pending[Any]:
        pending: Pending[Any] = Pending(loop=asyncio.get_running_loop())
        self.reads.submit(query, pending)
        return pending


async def test_query_waits_until_read_index_is_applied() -> None:
    harness = ReadHarness()
    one = harness.submit()
    harness.reads.start_round(1, now=0.0, leadership="a")
    harness.reads.on_applied(100)
    assert not one.done()  # Not confirmed yet.
    harness.reads.on_confirmed(1, index=5, applied=4)
    assert not one.done()  # Confirmed, but not applied yet.
    harness.state = 42
    harness.reads.on_applied(5)
    assert one.result() == 42


async def test_rounds_are_confirmed_independently() -> None:
    harness = ReadHarness()
    one, two = harness.submit(), harness.submit()
    harness.reads.start_round(1, now=0.0, leadership="a")
    three = harness.submit()
    harness.reads.start_round(2, now=1.0, leadership="a")
    harness.reads.on_refused(1, "no leader")
    harness.reads.on_confirmed(2, index=0, applied=0)
    assert three.result() == 0
    assert not one.done()
    harness.reads.expire(2.0)
    assert isinstance(one.exception(), QueryOffline)
    assert isinstance(two.exception(), QueryOffline)
    assert "no leader" in str(one.exception())


async def test_refused_query_is_retried_and_waits_for_new_index() -> None:
    harness = ReadHarness()
    one = harness.submit()
    harness.reads.start_round(1, now=10.0, leadership="a")
    assert harness.reads.due("a") == float("inf")
    harness.reads.on_refused(1, "does not lead")
    assert harness.reads.due(None) == float("inf")
    assert harness.reads.due("b") < 10.0 < harness.reads.due("a") < 10.1
    harness.reads.start_round(2, now=10.0, leadership="b")
    harness.reads.on_confirmed(2, index=7, applied=6)
    assert not one.done()
    harness.state = 42
    harness.reads.on_applied(7)
    assert one.result() == 42


async def test_query_fails_after_timeout() -> None:
    harness = ReadHarness()
    one = harness.submit("what")
    harness.reads.start_round(1, now=10.0, leadership="a")
    assert harness.reads.deadline == 12.0
    harness.reads.expire(11.9)
    assert not one.done()
    harness.reads.expire(12.0)
    error = one.exception()
    assert isinstance(error, QueryOffline)
    assert error.query == "what"
    harness.reads.on_confirmed(1, index=0, applied=0)  # A late confirmation is ignored.


async def test_error_in_query_fails_only_its_caller() -> None:
    harness = ReadHarness()
    bad, good = harness.submit("bad"), harness.submit()
    harness.reads.start_round(1, now=0.0, leadership="a")
    harness.reads.on_confirmed(1, index=0, applied=0)
    assert isinstance(bad.exception(), KeyError)
    assert good.result() == 0


async def test_stop_iteration_in_query_fails_only_its_caller() -> None:
    """A future rejects StopIteration. That error, raised in the driver's turn, would end the group."""
    harness = ReadHarness()
    empty, good = harness.submit("nothing left"), harness.submit()
    harness.reads.start_round(1, now=0.0, leadership="a")
    harness.reads.on_confirmed(1, index=0, applied=0)
    error = empty.exception()
    assert isinstance(error, RuntimeError)
    assert isinstance(error.__cause__, StopIteration)
    assert good.result() == 0


async def test_fail_all_raises_error_for_every_query() -> None:
    harness = ReadHarness()
    one = harness.submit()
    harness.reads.start_round(1, now=0.0, leadership="a")
    two = harness.submit()
    harness.reads.fail_all(lambda: GroupTerminated("over"))
    assert isinstance(one.exception(), GroupTerminated)
    assert isinstance(two.exception(), GroupTerminated)


async def test_slow_queries_are_spread_over_turns() -> None:
    """A query that is still waiting must not run on a machine that was reset meanwhile."""
    harness = ReadHarness()
    queries = [harness.submit("slow") for _ in range(3)]
    harness.reads.start_round(1, now=0.0, leadership="a")
    harness.reads.on_confirmed(1, 5, 5)
    assert [each.done() for each in queries] == [True, False, False]
    harness.reads.on_applied(6)
    assert [each.done() for each in queries] == [True, False, False], (
        "this turn's time slice is used up"
    )
    assert len(harness.scheduled) == 1, "the continuation is scheduled once"
    harness.scheduled.pop()()
    assert [each.done() for each in queries] == [True, True, False]
    harness.reads.on_applied(0)
    harness.scheduled.pop()()
    assert not queries[2].done()
    harness.reads.on_applied(5)
    assert queries[2].done()
