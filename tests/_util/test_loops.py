"""A handle that is used from another thread or event loop works, or raises at once."""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from types import ModuleType

import pytest

from mosaik._util.loops import new_event_loop, require_loop
from mosaik.collections import Cell
from mosaik.errors import ConfigError
from mosaik.machines import Counter
from tests.support.fakes import KEY, fast
from tests.support.members import SERVING, Members

ALONE = fast(bootstrap_expect=1, bootstrap_delay=0.01)
ADD = Counter.Increment(1)


def run_on_new_loop(call: Callable[[], Awaitable[object]]) -> None:
    async def main() -> None:
        await asyncio.wait_for(call(), 5)

    asyncio.run(main())


async def test_calls_from_another_thread_are_refused_and_leave_the_handles_usable(
    members: Members,
) -> None:
    member = await members.join(SERVING, consensus=ALONE)
    group = member.group
    async with Cell.writer(member.network, "cell", int, key=KEY, consensus=ALONE) as cell:
        at_once: list[Callable[[], Awaitable[object]]] = [
            lambda: group.execute(ADD),
            lambda: group.feed(ADD),
            lambda: group.query(Counter.Value()),
            lambda: group.when().offline(),
            lambda: cell.when().updated(),
        ]
        when_awaited: list[Callable[[], Awaitable[object]]] = [
            *(group.inspect, group.close),
            *(cell.sync, cell.wait, cell.close),
            lambda: cell.set(5),
        ]
        calls: list[Callable[[], object]] = [*at_once]
        calls += (partial(run_on_new_loop, call) for call in at_once + when_awaited)
        for call in calls:
            with pytest.raises(ConfigError, match="run_coroutine_threadsafe"):
                await asyncio.to_thread(call)

        assert (await group.execute(ADD)).result == 1
        loop = asyncio.get_running_loop()
        bridged = await asyncio.to_thread(
            lambda: asyncio.run_coroutine_threadsafe(cell.set(1), loop).result(20)
        )
        assert (bridged, cell.get()) == (None, 1)


async def test_client_refuses_calls_from_another_thread(members: Members) -> None:
    member = await members.join(SERVING, consensus=ALONE)
    async with member.client(Counter()) as client:
        calls: list[Callable[[], object]] = [
            lambda: client.execute(ADD),
            lambda: run_on_new_loop(client.close),
        ]
        for call in calls:
            with pytest.raises(ConfigError, match="outside the event loop"):
                await asyncio.to_thread(call)
        assert (await client.execute(ADD)).result == 1


def test_call_between_two_runs_of_the_loop_is_allowed() -> None:
    with asyncio.Runner() as runner:
        require_loop(runner.get_loop(), "handle")


def test_new_event_loop_is_not_uvloops_under_uwsgi(monkeypatch: pytest.MonkeyPatch) -> None:
    """`make test-hosts` reloads a real uWSGI."""
    uvloop = pytest.importorskip("uvloop")
    with closing(new_event_loop()) as loop:
        assert isinstance(loop, uvloop.Loop)
    monkeypatch.setitem(sys.modules, "uwsgi", ModuleType("uwsgi"))
    with closing(new_event_loop()) as loop:
        assert isinstance(loop, asyncio.SelectorEventLoop)
