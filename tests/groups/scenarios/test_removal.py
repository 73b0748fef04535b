"""`Group.remove`: one member removes another permanently."""

import pytest

from mosaik.errors import GroupError
from mosaik.machines import Counter
from tests.groups.counters import CounterGroup, voters
from tests.support.members import DISKLESS, Members
from tests.support.probes import view_of
from tests.waiting import until


def peers_in(group: CounterGroup) -> list[bytes]:
    """Return the members in this node's configuration."""
    view = view_of(group)
    assert view is not None
    return [member.replica.peer for member in view.configuration.members]


async def test_remove_takes_crashed_follower_out_of_voters(members: Members) -> None:
    _, victim, _ = await members.form(3, DISKLESS)
    rest = [member.group for member in members if member is not victim]
    victim.node.crash()
    await rest[0].remove(victim.peer)
    await rest[1].execute(Counter.Increment(1))
    assert len(voters(rest[1])) == 2


@pytest.mark.slow
async def test_remove_on_lagging_node_catches_up_first(members: Members) -> None:
    """The node's stale configuration does not list the peer yet."""
    leader, behind, _ = await members.form(3, DISKLESS)
    members.world.hub.isolate(behind.peer)
    newcomer = await members.join()
    await until(lambda: newcomer.peer in peers_in(leader.group))
    newcomer.node.crash()
    assert newcomer.peer not in peers_in(behind.group)
    members.world.hub.heal()
    await behind.group.remove(newcomer.peer)
    assert newcomer.peer not in peers_in(leader.group)


@pytest.mark.slow
async def test_remove_of_just_crashed_leader_waits_for_election(members: Members) -> None:
    """The others still consider it the leader, and must elect another one first."""
    leader, one, other = await members.form(3, DISKLESS)
    leader.node.crash()
    await one.group.remove(leader.peer)
    await other.group.execute(Counter.Increment(1))
    assert leader.peer not in peers_in(other.group)


@pytest.mark.slow
async def test_remove_of_own_node_is_refused_with_hint(members: Members) -> None:
    _, follower, _ = await members.form(3, DISKLESS)
    with pytest.raises(GroupError, match=r"use leave\(\)"):
        await follower.group.remove(follower.peer)
    await follower.group.execute(Counter.Increment(1))
    assert len(voters(follower.group)) == 3
