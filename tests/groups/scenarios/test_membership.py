"""Replacement of voters that shut down, and groups that mix durable and volatile replicas."""

import asyncio
import logging

import pytest

from mosaik.errors import ConfigError, GroupTerminated
from mosaik.machines import Counter
from tests.groups.counters import voters
from tests.support.fakes import KEY, FakeStore, fast
from tests.support.members import DISKLESS, Members
from tests.waiting import until

#: A timeout, in seconds, that no test reaches.
NEVER = 3600.0


@pytest.fixture
def members(members: Members) -> Members:
    members.defaults.update(DISKLESS)
    return members


def warnings(caplog: pytest.LogCaptureFixture) -> str:
    return "\n".join(r.getMessage() for r in caplog.records if r.levelno == logging.WARNING)


@pytest.mark.slow
async def test_voters_replaced_in_turn_leader_first_keep_every_command(members: Members) -> None:
    old = await members.form(3, consensus=fast(dead_voter_timeout=NEVER))
    for count, member in enumerate(old, 1):
        await member.stop()
        new = (await members.join()).group
        await new.when().voter()
        assert (await new.execute(Counter.Increment(1))).result == count
        assert len(voters(new)) == 3


async def test_volatile_replica_of_a_durable_group_is_reported_and_cannot_succeed_the_last_voter(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    durable = (await members.start()).group
    script = (await members.start(storage=FakeStore(durable=False))).group
    with pytest.raises(ConfigError):
        await durable.leave()
    report = await script.inspect()
    assert report.kind == "durable"
    assert {(m.role, m.volatile) for m in report.members} == {("voter", False), ("learner", True)}
    assert "stays a learner" in warnings(caplog)


async def test_durable_replica_of_a_volatile_group_is_warned(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    await members.start(storage=FakeStore(durable=False))
    durable = (await members.join()).group
    await durable.when().voter()
    assert (await durable.inspect()).kind == "volatile"
    assert "acknowledged commands can be lost" in warnings(caplog)


@pytest.mark.slow
async def test_bootstrap_with_too_few_durable_nodes_logs_why_it_waits(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    for durable in True, False:
        await members.join(storage=FakeStore(durable=durable), consensus=fast(bootstrap_expect=2))
    await until(lambda: "in-memory nodes cannot bootstrap together" in warnings(caplog))
    assert [(await group.inspect()).kind for group in members.groups] == [None, None]


async def test_durable_member_whose_store_turned_volatile_is_refused(members: Members) -> None:
    """The second join uses the builder, for its ``allow_volatile``."""
    store = FakeStore()
    member = await members.start(storage=store)
    await member.group.execute(Counter.Increment(1))
    await member.stop()
    store.durable = False
    stage = (
        member.node.groups.with_key(KEY).with_state_machine(Counter()).with_consensus_config(fast())
    )
    async with stage.with_log_storage(store, allow_volatile=True).join() as group:
        with pytest.raises(GroupTerminated, match="joined as a durable replica") as ended:
            await group.when().online()
    assert isinstance(ended.value.__cause__, ConfigError)


@pytest.mark.slow
async def test_voters_replaced_as_soon_as_each_successor_is_online_keep_the_quorum(
    members: Members,
) -> None:
    await members.form(3, consensus=fast(dead_voter_timeout=NEVER))
    old = [*members]
    for count, member in enumerate(old, 1):
        await member.stop()
        new = (await members.join()).group
        await asyncio.wait_for(new.when().online(), 10)
        assert (await new.execute(Counter.Increment(1))).result == count
    await members[-1].group.when().voter()
