"""A reluctant leader hands the leadership back. The mover has its real delays, and all sleeps are virtual."""

import asyncio
from typing import Final

import pytest
from msgspec.structs import replace

from mosaik.groups import ConsensusConfig, Normal, Reluctant
from mosaik.machines import Counter
from mosaik.replica.bonds.wire import Fit
from mosaik.services import leadership
from tests.support.members import DISKLESS, Member, Members
from tests.support.probes import mesh_of, port_of, replica_of
from tests.waiting import until

#: The seconds within which `Reluctant` promises the hand-back.
PROMISED: Final = 20


async def form(members: Members, *factors: int) -> list[Member]:
    """Bootstrap a group with one voter for each reluctance, and return the voters in that order."""
    for factor in factors:
        preference = Reluctant(factor) if factor > 1 else Normal()
        await members.add(
            DISKLESS, consensus=ConsensusConfig(bootstrap_delay=0, leadership=preference)
        )
    await members.form(len(factors))
    return [*members]


async def elect(member: Member, members: Members) -> None:
    """Make a member the leader without a pin, as an election does."""
    await member.group.execute(Counter.Increment(1))
    leader = next(each for each in members if each.group.is_leader)
    if leader is not member:
        await leadership._request_transfer(replica_of(leader.group), member.peer)
    await until(lambda: member.group.is_leader)


async def assert_stays(leader: Member, seconds: float = PROMISED) -> None:
    term = leader.group.term
    await asyncio.sleep(seconds)
    assert (leader.group.is_leader, leader.group.term) == (True, term)


def report_slow_store(member: Member) -> None:
    statuses = mesh_of(member.group).statuses
    describe = statuses.describe
    assert describe is not None
    statuses.describe = lambda: replace(describe(), problems=("store_slow",))


async def test_reluctant_leader_hands_back_in_time(members: Members) -> None:
    reluctant, other, ordinary = await form(members, 3, 3, 1)
    await elect(reluctant, members)
    term = reluctant.group.term
    await asyncio.sleep(PROMISED)
    assert (ordinary.group.is_leader, other.group.term) == (True, term + 1)


@pytest.mark.slow
async def test_leader_stays_if_all_voters_are_equally_reluctant(members: Members) -> None:
    for member in await form(members, 3, 3):
        await elect(member, members)
        await assert_stays(member)


@pytest.mark.slow
async def test_reluctant_leader_that_an_operator_chose_stays(members: Members) -> None:
    reluctant, ordinary = await form(members, 3, 1)
    await elect(ordinary, members)
    await ordinary.group.transfer_leadership(reluctant.peer)
    await until(lambda: reluctant.group.is_leader)
    await assert_stays(reluctant)


@pytest.mark.slow
async def test_hand_back_passes_over_a_preferred_voter_that_is_unhealthy(members: Members) -> None:
    reluctant, *others = await form(members, 3, 1, 1)
    await elect(reluctant, members)
    target = leadership._target(replica_of(reluctant.group))
    assert target is not None
    healthy, preferred = sorted(others, key=lambda each: each.peer == target.remote)
    report_slow_store(preferred)
    await asyncio.sleep(PROMISED)
    assert healthy.group.is_leader


@pytest.mark.slow
async def test_reluctant_leader_stays_while_the_ordinary_voter_is_unhealthy(
    members: Members,
) -> None:
    reluctant, ordinary = await form(members, 3, 1)
    report_slow_store(ordinary)
    await elect(reluctant, members)
    await assert_stays(reluctant)


@pytest.mark.slow
async def test_reluctant_leader_stays_while_the_ordinary_voter_cannot_read_the_data(
    members: Members,
) -> None:
    reluctant, ordinary = await form(members, 3, 1)
    await elect(reluctant, members)
    bond = replica_of(reluctant.group).bonds.get(ordinary.peer)
    assert bond is not None
    bond.peer_fit = Fit.UNREADABLE
    await assert_stays(reluctant)


@pytest.mark.slow
async def test_hand_back_is_in_time_after_each_of_many_restarts(members: Members) -> None:
    reluctant, ordinary = await form(members, 3, 1)
    for _ in range(5):
        await ordinary.restart()
        await elect(reluctant, members)
        await asyncio.sleep(PROMISED)
        assert ordinary.group.is_leader


@pytest.mark.slow
async def test_voter_that_keeps_resigning_gets_the_leadership_ever_later(members: Members) -> None:
    reluctant, ordinary = await form(members, 3, 1)
    for _ in range(4):
        await until(lambda: ordinary.group.is_leader, 60)
        await ordinary.group.execute(Counter.Increment(1))
        port_of(ordinary.group).resign()
        await until(lambda: reluctant.group.is_leader)
    await assert_stays(reluctant)
