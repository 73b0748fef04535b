"""A microtask runs before its callback returns to the event loop, unless that has taken too long."""

import asyncio
from functools import partial
from types import SimpleNamespace

import pytest

from mosaik._util.microtasks import LIMIT, microtasks_of


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """The clock of the microtasks, which stands still unless a test changes ``now``."""
    clock = SimpleNamespace(now=0.0, perf_counter=lambda: clock.now)
    monkeypatch.setattr("mosaik._util.microtasks.time", clock)
    return clock


async def test_microtasks_run_in_order_after_the_work_and_before_it_returns() -> None:
    microtasks, order = microtasks_of(asyncio.get_running_loop()), list[str]()

    def work(name: str) -> None:
        microtasks.add(lambda: microtasks.add(lambda: order.append("second")))
        microtasks.add(lambda: order.append("first"))
        order.append(name)

    microtasks.run(work, "work")
    assert order == ["work", "first", "second"]


async def test_callbacks_of_one_iteration_all_precede_their_microtasks() -> None:
    microtasks, order = microtasks_of(asyncio.get_running_loop()), list[str]()
    microtasks.soon(lambda: microtasks.add(lambda: order.append("flush")))
    microtasks.soon(lambda: order.append("turn"))
    await asyncio.sleep(0)
    assert order == ["turn", "flush"]


async def test_callback_that_repeats_itself_runs_once_per_iteration() -> None:
    microtasks, runs = microtasks_of(asyncio.get_running_loop()), list[None]()

    def repeat() -> None:
        runs.append(None)
        if len(runs) < 3:
            microtasks.soon(repeat)

    microtasks.soon(repeat)
    for count in (1, 2, 3):
        await asyncio.sleep(0)
        assert len(runs) == count


async def test_exceptions_lose_no_microtask() -> None:
    loop, errors = asyncio.get_running_loop(), list[object]()
    loop.set_exception_handler(lambda _, context: errors.append(context["exception"]))
    microtasks, ran = microtasks_of(loop), list[str]()

    def fail(name: str) -> None:
        microtasks.add(lambda: ran.append(name))
        raise ValueError(name)

    microtasks.run(microtasks.add, lambda: fail("microtask"))
    with pytest.raises(ValueError, match="work"):
        microtasks.run(fail, "work")
    await asyncio.sleep(0)
    assert (ran, [str(each) for each in errors]) == (["microtask", "work"], ["microtask"])


async def test_many_busy_groups_yield_to_the_application_and_keep_their_order(clock) -> None:
    loop, order = asyncio.get_running_loop(), list[str]()
    microtasks = microtasks_of(loop)

    def turn(group: int) -> None:
        clock.now += 0.4 * LIMIT
        order.append(f"turn {group}")
        microtasks.add(partial(order.append, f"write {group}"))

    def receive(groups: range) -> None:
        for group in groups:
            microtasks.add(partial(turn, group))

    loop.call_soon(order.append, "handler")
    microtasks.run(receive, range(100))
    turns, writes = ([f"{stage} {group}" for group in range(100)] for stage in ("turn", "write"))
    assert order == turns[:3]
    await asyncio.sleep(0)
    assert order == [*turns[:3], "handler", *turns[3:], *writes[:3]]
    await asyncio.sleep(0)
    assert order == [*turns[:3], "handler", *turns[3:], *writes]
