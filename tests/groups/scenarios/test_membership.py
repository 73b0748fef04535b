"""Replacement of voters that shut down, and groups that mix durable and volatile replicas."""

from __future__ import annotations

import asyncio
import logging

import pytest

from mosaik.errors import ConfigError, GroupTerminated
from mosaik.machines import Counter
from tests.groups.counters import CounterGroup, close_all, formed, join, voters
from tests.support.fakes import KEY, FakeStore, World, fast
from tests.waiting import until

#: A timeout, in seconds, that no test reaches.
NEVER = 3600.0


def warnings(caplog: pytest.LogCaptureFixture) -> str:
    return "\n".join(r.getMessage() for r in caplog.records if r.levelno == logging.WARNING)


@pytest.mark.slow
async def test_voters_replaced_in_turn_leader_first_keep_every_command(world: World) -> None:
    _, old = await formed(world, dead_voter_timeout=NEVER)
    old.sort(key=lambda group: not group.is_leader)
    new: list[CounterGroup] = []
    for count, group in enumerate(old, 1):
        await group.close()
        config = fast(bootstrap_expect=3, dead_voter_timeout=NEVER)
        new.append(join(await world.node(), config=config))
        await new[-1].when().voter()
        assert (await new[-1].execute(Counter.Increment(1))).result == count
        assert len(voters(new[-1])) == 3
    await close_all(new)


async def test_volatile_replica_of_a_durable_group_is_reported_and_cannot_succeed_the_last_voter(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    durable = join(await world.node())
    await durable.when().online()
    script = join(await world.node(), FakeStore(durable=False))
    await script.when().online()
    with pytest.raises(ConfigError):
        await durable.leave()
    report = await script.inspect()
    assert report.kind == "durable"
    assert {(m.role, m.volatile) for m in report.members} == {("voter", False), ("learner", True)}
    assert "stays a learner" in warnings(caplog)
    await close_all([script, durable])


async def test_durable_replica_of_a_volatile_group_is_warned(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    first = join(await world.node(), FakeStore(durable=False))
    await first.when().online()
    durable = join(await world.node())
    await durable.when().voter()
    assert (await durable.inspect()).kind == "volatile"
    assert "acknowledged commands can be lost" in warnings(caplog)
    await close_all([first, durable])


@pytest.mark.slow
async def test_bootstrap_with_too_few_durable_nodes_logs_why_it_waits(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    config = fast(bootstrap_expect=2)
    groups = [join(await world.node(), FakeStore(durable=kind), config) for kind in (True, False)]
    await until(lambda: "in-memory nodes do not count" in warnings(caplog))
    assert [(await group.inspect()).kind for group in groups] == [None, None]
    await close_all(groups)


async def test_durable_member_whose_store_turned_volatile_is_refused(world: World) -> None:
    node, store = await world.node(), FakeStore()
    async with join(node, store) as group:
        await group.when().online()
        await group.execute(Counter.Increment(1))
    store.durable = False
    stage = node.groups.with_key(KEY).with_state_machine(Counter()).with_consensus_config(fast())
    async with stage.with_log_storage(store, allow_volatile=True).join() as group:
        with pytest.raises(GroupTerminated, match="joined as a durable replica") as ended:
            await group.when().online()
    assert isinstance(ended.value.__cause__, ConfigError)


@pytest.mark.slow
async def test_voters_replaced_as_soon_as_each_successor_is_online_keep_the_quorum(
    world: World,
) -> None:
    _, old = await formed(world, dead_voter_timeout=NEVER)
    new: list[CounterGroup] = []
    for count, group in enumerate(old, 1):
        await group.close()
        config = fast(bootstrap_expect=3, dead_voter_timeout=NEVER)
        new.append(join(await world.node(), config=config))
        await asyncio.wait_for(new[-1].when().online(), 10)
        assert (await new[-1].execute(Counter.Increment(1))).result == count
    await new[-1].when().voter()
    await close_all(new)
