"""`Group.while_leader`: when the work starts and ends, and which tokens it gets."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable
from contextlib import AsyncExitStack, asynccontextmanager
from types import SimpleNamespace
from typing import Any

import pytest

from mosaik.consensus.membership import bootstrap
from mosaik.errors import ConfigError, GroupTerminated
from mosaik.groups import Group, leadership
from mosaik.replica.state import GroupState
from tests.planting import replaces
from tests.support.members import Members
from tests.support.probes import port_of, replica_of
from tests.waiting import turns, until


class Job:
    """Work that records its token when it starts, and the negative when it has cleaned up."""

    def __init__(self) -> None:
        self.events: list[int] = []

    async def __call__(self, token: int) -> None:
        self.events.append(token)
        try:
            await asyncio.Event().wait()
        finally:
            await turns(10)
            self.events.append(-token)

    async def settled(self) -> list[int]:
        await turns(50)
        return self.events


@asynccontextmanager
async def running(call: Awaitable[object]) -> AsyncGenerator[asyncio.Future[object]]:
    task = asyncio.ensure_future(call)
    try:
        yield task
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def alone(members: Members) -> Group[Any, Any, Any]:
    return (await members.add()).join()


@pytest.mark.slow
async def test_work_ends_in_a_partition_and_resumes_with_a_higher_token(members: Members) -> None:
    job = Job()
    async with AsyncExitStack() as stack:
        groups = {each.node.peer: each.group for each in await members.form(3)}
        for group in groups.values():
            await stack.enter_async_context(running(group.while_leader(job)))
        await until(lambda: job.events)
        (first,) = [peer for peer, group in groups.items() if group.is_leader]
        members.world.hub.isolate(first)
        await groups[first].when().is_follower()
        assert -job.events[0] in await job.settled()
        await until(lambda: len(job.events) == 3)
        members.world.hub.heal()
        await groups[first].when().online()
        await groups[await groups[first].when().leader_elected()].transfer_leadership(first)
        await until(lambda: len(job.events) == 5)
        one, two, three = (each for each in job.events if each > 0)
        assert one < two < three
    assert sum(job.events) == 0


async def token_of(group: Group[Any, Any, Any]) -> int:
    tokens = asyncio.Queue[int]()
    async with running(group.while_leader(tokens.put)):
        return await tokens.get()


@pytest.mark.slow
async def test_tokens_rise_when_a_group_in_memory_starts_over(members: Members) -> None:
    tokens: list[int] = []
    for _ in range(2):
        leader, successor, _ = await members.form(3, storage="memory")
        tokens.append(await token_of(leader.group))
        await leader.group.reconfigure(read_lease=0.1)
        await leader.group.transfer_leadership(successor.peer)
        tokens.append(await token_of(successor.group))
        await members.stop()
    assert tokens == sorted({*tokens})
    assert tokens[-1] < 2**53


async def test_token_of_a_durable_group_is_the_term(members: Members) -> None:
    group = (await members.start()).group
    assert await token_of(group) == group.term


async def test_token_stays_below_the_limit_with_a_clock_far_ahead(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    origin = bootstrap._token_origin

    def far_ahead(core):
        return origin(SimpleNamespace(parameters=core.parameters, wall_ms=10**15))

    replaces(origin, far_ahead).plant(monkeypatch)
    assert 2**52 < await token_of((await members.start(storage="memory")).group) < 2**53


async def test_work_starts_online_and_its_error_is_raised(members: Members) -> None:
    async def work(_: int) -> None:
        raise LookupError(replica_of(group).state.online.value)

    async with await alone(members) as group:
        with pytest.raises(LookupError) as raised:
            await group.while_leader(work)
        assert raised.value.args == (True,)


async def test_work_ends_when_the_store_is_detached(members: Members) -> None:
    job = Job()
    async with await alone(members) as group, running(group.while_leader(job)):
        await until(lambda: job.events)
        port_of(group).publisher.on_detached()
        assert -job.events[0] in await job.settled()


async def test_work_follows_changes_within_one_turn_without_overlap(members: Members) -> None:
    state, job = GroupState(), Job()
    async with running(leadership.run_while_leader(state, job)):
        await job.settled()
        for term in (1, 0, 2):
            state.leading_term.set(term)
        assert await job.settled() == [2]
        state.leading_term.set(3)
        assert await job.settled() == [2, -2, 3]
        state.draining.set(True)
        assert await job.settled() == [2, -2, 3, -3]


async def test_work_that_returns_runs_once_per_term(members: Members) -> None:
    state, tokens = GroupState(), asyncio.Queue[int]()
    async with running(leadership.run_while_leader(state, tokens.put)):
        for term in (1, 2):
            state.leading_term.set(term)
            await turns(50)
            assert tokens.qsize() == term


async def test_while_leader_raises_for_bad_work_and_after_the_close(members: Members) -> None:
    job = Job()
    async with await alone(members) as group, running(group.while_leader(job)) as call:
        called: Any = job(0)
        with pytest.raises(ConfigError, match="without calling work"):
            await group.while_leader(called)
        called.close()
        await until(lambda: job.events)
        await group.close()
        with pytest.raises(GroupTerminated):
            await call
        assert sum(job.events) == 0
