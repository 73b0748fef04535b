"""The warning for a forgotten ``await``, and the correct uses that must not cause it."""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from typing import Any
from weakref import WeakSet

import pytest
from opentelemetry import trace

from mosaik import ConsensusConfig, GroupKey, Machine, Rejected, blocking, command, query
from mosaik.collections import Dict
from mosaik.coordination import KV, Lock
from mosaik.machines import KeyValue
from mosaik.protocol.calls import unawaited
from mosaik.protocol.calls.results import Pending
from tests.protocol.calls.traced_shop import new_provider, span
from tests.support.members import SERVING, Members
from tests.waiting import until

#: Starts a call that adds 1.
Start = Callable[[], Pending[Any]]


class Tally(Machine, name="tally"):
    total: int = 0

    @command
    def add(self, amount: int) -> None:
        self.total += amount

    @command
    def refuse(self) -> None:
        raise Rejected("no")

    @command
    def later(self) -> None:
        self.schedule(Tally.add(1), after=0, key="add")

    @query
    def value(self) -> int:
        return self.total


class Warnings(logging.Handler):
    """Collects the start of each warning, such as ``execute() of the command add``."""

    def __init__(self) -> None:
        super().__init__()
        self.calls: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        call, found, advice = record.getMessage().partition(" was never awaited")
        if found and record.levelno == logging.WARNING and "feed" in advice:
            self.calls.append(call)


@pytest.fixture
def warned(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    handler = Warnings()
    monkeypatch.setattr(unawaited, "_reported", WeakSet[type]())
    monkeypatch.setattr(logging.getLogger("mosaik.groups"), "handlers", [handler])
    return handler.calls


@pytest.fixture(params=["group", "client"])
async def handle(request: pytest.FixtureRequest, members: Members) -> AsyncIterator[Any]:
    member = await members.start(SERVING, machine=Tally)
    if request.param == "group":
        yield member.group
    else:
        async with member.client(Tally()) as client:
            yield client


@pytest.fixture(params=["execute", "execute_many"])
def method(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def start(handle: Any, method: str) -> Start:
    argument = Tally.add(1) if method == "execute" else [Tally.add(1), Tally.add(0)]
    return lambda: getattr(handle, method)(argument)


async def total_of(handle: Any) -> Any:
    """Return the total after all earlier calls have their results."""
    await handle.execute_many([Tally.add(0)])
    return await handle.query(Tally.value())


async def test_dropped_call_is_applied_and_reported_once(
    handle: Any, method: str, start: Start, warned: list[str]
) -> None:
    for expected in (1, 2):
        start()
        assert await total_of(handle) == expected
    assert warned == [f"{method}() of the command add"]


async def test_only_dropped_calls_of_a_pipeline_are_reported_by_kind(
    handle: Any, warned: list[str]
) -> None:
    refused = handle.execute(Tally.refuse())
    handle.execute(Tally.add(1))
    handle.execute(Tally.later())
    await handle.execute(Tally.add(1))
    with pytest.raises(Rejected):
        await refused
    assert warned == ["execute() of the command add", "execute() of the command later"]


@pytest.mark.slow_variants
async def test_dropped_call_is_reported_if_the_handle_closes_at_once(
    handle: Any, start: Start, warned: list[str]
) -> None:
    start()
    await handle.close()
    assert len(warned) == 1


async def test_dropped_call_is_reported_inside_a_span(
    handle: Any, start: Start, warned: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    provider = new_provider()
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)
    with span("request"):
        await start()
        assert not warned
        start()
    assert await total_of(handle) == 2
    assert len(warned) == 1


async def gathered(start: Start) -> None:
    await asyncio.gather(start())


async def gathered_and_dropped(start: Start) -> None:
    asyncio.gather(start())


async def awaited_late(start: Start) -> None:
    pending = start()
    await until(pending.done)
    await pending


async def in_a_task(start: Start) -> None:
    asyncio.create_task(start())  # noqa: RUF006


async def in_a_task_group(start: Start) -> None:
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(start())


async def in_a_task_that_never_starts(start: Start) -> None:
    asyncio.create_task(start()).cancel()


async def with_a_callback(start: Start) -> None:
    start().add_done_callback(lambda _: None)


async def cancelled(start: Start) -> None:
    start().cancel()


async def closed(start: Start) -> None:
    start().close()


async def timed_out(start: Start) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(0):
            await start()


async def waited_for(start: Start) -> None:
    with suppress(TimeoutError):
        await asyncio.wait_for(start(), 0)


async def shielded_and_cancelled(start: Start) -> None:
    asyncio.shield(start()).cancel()


USES: list[Callable[[Start], Awaitable[None]]] = [
    gathered,
    gathered_and_dropped,
    awaited_late,
    in_a_task,
    in_a_task_group,
    in_a_task_that_never_starts,
    with_a_callback,
    cancelled,
    closed,
    timed_out,
    waited_for,
    shielded_and_cancelled,
]


@pytest.mark.slow_variants
async def test_call_that_is_awaited_or_given_up_is_applied_and_not_reported(
    handle: Any, start: Start, warned: list[str]
) -> None:
    for expected, use in enumerate(USES, 1):
        await use(start)
        assert await total_of(handle) == expected, use.__name__
        assert not warned, use.__name__


async def test_dropped_feeds_and_queries_are_not_reported(
    members: Members, warned: list[str]
) -> None:
    member = await members.start(SERVING, machine=Tally)
    group = member.group
    earlier = group.execute(Tally.add(1))  # The feeds behind it go through the session.
    group.feed(Tally.add(1))
    group.feed_many([Tally.add(1)])
    await earlier
    async with member.client(Tally()) as client:
        client.query(Tally.value())
        assert await total_of(client) == 3
    assert not warned


@pytest.mark.slow_variants
async def test_timers_and_imports_are_not_reported(handle: Any, warned: list[str]) -> None:
    await handle.execute(Tally.later())
    await handle.execute_each(Tally.add(1) for _ in range(100))
    while await total_of(handle) < 101:
        await asyncio.sleep(0.05)
    assert not warned


@pytest.mark.slow
async def test_collections_locks_and_leases_are_not_reported(
    members: Members, warned: list[str]
) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    async with member.client(KeyValue()) as client:
        for target in (member.group, client):
            async with Lock(target, "lock", ttl=1):
                await KV(target).put("key", b"value")
                await asyncio.sleep(2)  # The lease is renewed.
    async with Dict.writer(member.network, "ages", str, int, key=GroupKey.generate()) as ages:
        await ages.when().online()
        await ages.insert("a", 1)
    assert not warned


def test_blocking_calls_are_not_reported(warned: list[str]) -> None:
    key, alone = GroupKey.generate(), ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0)
    with blocking.Network("app") as network:
        builder = network.groups().with_key(key).with_consensus_config(alone)
        with (
            builder.with_state_machine(Tally()).join() as group,
            blocking.Client("app", bootstrap=network.addresses, key=key, machine=Tally()) as client,
        ):
            for each in (group, client):
                each.execute(Tally.add(1))
                each.execute_many([Tally.add(1)])
            assert group.query(Tally.value()) == 4
    assert not warned


@pytest.mark.slow_variants
async def test_check_is_off_if_reference_counts_say_nothing(
    handle: Any, warned: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def constant(_: object) -> int:
        return 3

    monkeypatch.setattr(unawaited, "getrefcount", constant)
    monkeypatch.setattr(unawaited, "_UNHELD", unawaited._measure_unheld())
    await awaited_late(lambda: handle.execute(Tally.add(1)))
    assert not warned
