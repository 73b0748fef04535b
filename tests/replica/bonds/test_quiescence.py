"""Quiescent groups: they take no steps, and each kind of failure wakes them."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
import pytest_asyncio

from mosaik.consensus import Consensus
from mosaik.errors import StorageUnavailable
from mosaik.groups import ConsensusConfig, GroupKey
from mosaik.machines import Counter
from tests.replica.bonds.many_groups import join_many
from tests.support.fakes import World, fast
from tests.support.members import DISKLESS, AnyGroup, Member, Members, Settings
from tests.support.probes import driver_of, mesh_of, port_of, replica_of
from tests.waiting import leave_time, until

#: Bonds never time out here, so that only the wake-up rule can end a quiescence.
CONFIG = fast(bootstrap_expect=3, election_timeout=0.3, max_missed_heartbeats=10_000)


def is_quiescent(group: AnyGroup) -> bool:
    return driver_of(group)._quiescence.is_quiescent


async def quiescent(voters: list[Member]) -> None:
    await until(lambda: all(is_quiescent(each.group) for each in voters), 20)


@pytest_asyncio.fixture
async def voters(members: Members) -> AsyncIterator[list[Member]]:
    """Three members of a quiescent group, the leader first. Their nodes also run a second group."""
    members.defaults.update(DISKLESS | Settings(consensus=CONFIG))
    voters = [await members.join() for _ in range(3)]
    for each in voters:
        await members.join(host=each.node, key=GroupKey.from_secret("the key of a second group"))
    await quiescent(voters)
    yield sorted(voters, key=lambda each: not each.group.is_leader)
    members.world.hub.heal()


def fail_store(member: Member) -> None:
    member.storage.refuse_open = error = StorageUnavailable("planted by the test")
    replica_of(member.group).release_store(error)


def stop_failovers(voters: list[Member], monkeypatch: pytest.MonkeyPatch) -> None:
    for each in voters:
        monkeypatch.setattr(mesh_of(each.group).peering.failovers, "_limit", 0)


def has_leader(voters: list[Member]) -> bool:
    return any(each.group.is_leader for each in voters)


FAILURES: dict[str, Callable[[World, Member], object]] = {
    "crash": lambda world, leader: leader.node.crash(),
    "partition": lambda world, leader: world.hub.isolate(leader.peer),
    "store": lambda world, leader: fail_store(leader),
    "end": lambda world, leader: replica_of(leader.group).request_stop(),
}


async def test_quiescent_group_takes_no_steps_until_a_request(
    voters: list[Member], monkeypatch: pytest.MonkeyPatch
) -> None:
    steps, step = list[Consensus](), Consensus.step
    cores = [port_of(each.group).core for each in voters]

    def counted(core: Consensus, *arguments: Any) -> Any:
        steps.append(core)
        return step(core, *arguments)

    monkeypatch.setattr(Consensus, "step", counted)
    async with asyncio.timeout(20):
        while True:  # A stall of this process wakes the group.
            await quiescent(voters)
            steps.clear()
            await leave_time(2 * CONFIG.election_timeout)
            if not any(core in cores for core in steps):
                break
    await voters[1].group.execute(Counter.Increment(1))
    await quiescent(voters)
    assert await voters[2].group.query(Counter.Value()) == 1


@pytest.mark.slow
@pytest.mark.parametrize("failure", FAILURES)
async def test_failure_of_quiescent_leader_causes_election(
    members: Members, voters: list[Member], failure: str
) -> None:
    leader, *followers = voters
    FAILURES[failure](members.world, leader)
    await until(lambda: has_leader(followers) and not leader.group.is_leader, 20)
    if failure == "crash":
        await quiescent(followers)  # A dead member does not keep the others awake.


@pytest.mark.slow
async def test_quiescent_leader_steps_down_when_stores_of_followers_fail(
    voters: list[Member],
) -> None:
    leader, *followers = voters
    for follower in followers:
        fail_store(follower)
    await until(lambda: not leader.group.is_leader, 20)


@pytest.mark.slow
async def test_only_group_of_node_keeps_its_heartbeats(
    members: Members, voters: list[Member]
) -> None:
    await asyncio.gather(*(each.stop() for each in members if each not in voters))
    await voters[0].group.execute(Counter.Increment(1))
    await leave_time(2 * CONFIG.election_timeout)
    assert not any(is_quiescent(each.group) for each in voters)


@pytest.mark.slow
async def test_request_wakes_group_that_waits_for_its_turn_to_fail_over(
    voters: list[Member], monkeypatch: pytest.MonkeyPatch
) -> None:
    stop_failovers(voters, monkeypatch)
    leader, *followers = voters
    leader.node.crash()
    await until(lambda: all(len(each.group.bonds()) == 1 for each in followers))
    assert all(is_quiescent(each.group) for each in followers)
    await followers[0].group.execute(Counter.Increment(1))


@pytest.mark.slow
async def test_request_of_waiting_group_is_not_forwarded_to_silent_leader(
    members: Members, voters: list[Member], monkeypatch: pytest.MonkeyPatch
) -> None:
    stop_failovers(voters, monkeypatch)
    leader, *followers = voters
    members.world.hub.isolate(leader.peer)
    await leave_time(3 * CONFIG.election_timeout)
    await followers[0].group.execute(Counter.Increment(1))


@pytest.mark.slow
@pytest.mark.parametrize("survivor", ["leader", "follower"])
async def test_group_that_loses_its_quorum_does_not_wait_for_its_turn(
    voters: list[Member], monkeypatch: pytest.MonkeyPatch, survivor: str
) -> None:
    voters[2].node.crash()
    await until(lambda: all(len(each.group.bonds()) == 1 for each in voters[:2]))
    await voters[0].group.execute(Counter.Increment(1))
    await quiescent(voters[:2])
    await leave_time(2 * CONFIG.election_timeout)  # Until the last timers have fired.
    stop_failovers(voters, monkeypatch)
    last, other = sorted(
        voters[:2], key=lambda each: each.group.is_leader != (survivor == "leader")
    )
    other.node.crash()
    await until(lambda: last.group.leader is None, 5)


@pytest.mark.campaign
@pytest.mark.parametrize("failure", ["crash", "partition"])
async def test_many_quiescent_groups_replace_failed_node_and_become_quiescent_again(
    members: Members, failure: str
) -> None:
    nodes = [await members.world.node() for _ in range(3)]
    groups = await join_many(
        members, nodes, 60, ConsensusConfig(bootstrap_expect=3, bootstrap_delay=0.2)
    )
    await until(lambda: all(map(is_quiescent, groups)), 60)
    victim = max(range(3), key=lambda at: sum(group.is_leader for group in groups[at::3]))
    peer = nodes[victim].peer
    others = [group for at, group in enumerate(groups) if at % 3 != victim]
    if failure == "crash":
        nodes[victim].crash()
    else:
        members.world.hub.isolate(peer)
    await until(lambda: all(each.leader != peer and is_quiescent(each) for each in others), 60)
    members.world.hub.heal()
