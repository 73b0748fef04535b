"""`Group.remove`: one member removes another permanently."""

from __future__ import annotations

import pytest

from mosaik.errors import GroupError
from mosaik.machines import Counter
from tests.groups.counters import CounterGroup, close_all, formed, join, voters
from tests.support.fakes import World, fast
from tests.support.probes import view_of
from tests.waiting import until


def members(group: CounterGroup) -> list[bytes]:
    """Return the members in this node's configuration."""
    view = view_of(group)
    assert view is not None
    return [member.replica.peer for member in view.configuration.members]


async def test_remove_takes_crashed_follower_out_of_voters(world: World) -> None:
    nodes, groups = await formed(world)
    victim = next(i for i, group in enumerate(groups) if not group.is_leader)
    rest = [group for i, group in enumerate(groups) if i != victim]
    nodes[victim].crash()
    await rest[0].remove(nodes[victim].peer)
    await rest[1].execute(Counter.Increment(1))
    assert len(voters(rest[1])) == 2
    await close_all(groups)


@pytest.mark.slow
async def test_remove_on_lagging_node_catches_up_first(world: World) -> None:
    """The node's stale configuration does not list the peer yet."""
    nodes, groups = await formed(world)
    leader = next(group for group in groups if group.is_leader)
    behind = next(i for i, group in enumerate(groups) if not group.is_leader)
    world.hub.isolate(nodes[behind].peer)
    newcomer = await world.node()
    joined = join(newcomer, config=fast(bootstrap_expect=3))
    await until(lambda: newcomer.peer in members(leader))
    newcomer.crash()
    assert newcomer.peer not in members(groups[behind])
    world.hub.heal()
    await groups[behind].remove(newcomer.peer)
    assert newcomer.peer not in members(leader)
    await close_all([*groups, joined])


async def test_remove_of_just_crashed_leader_waits_for_election(world: World) -> None:
    """The others still consider it the leader, and must elect another one first."""
    nodes, groups = await formed(world)
    dead = next(i for i, group in enumerate(groups) if group.is_leader)
    rest = [group for i, group in enumerate(groups) if i != dead]
    nodes[dead].crash()
    await rest[0].remove(nodes[dead].peer)
    await rest[1].execute(Counter.Increment(1))
    assert nodes[dead].peer not in members(rest[1])
    await close_all(groups)


async def test_remove_of_own_node_is_refused_with_hint(world: World) -> None:
    nodes, groups = await formed(world)
    other = next(i for i, group in enumerate(groups) if not group.is_leader)
    with pytest.raises(GroupError, match=r"use leave\(\)"):
        await groups[other].remove(nodes[other].peer)
    await groups[other].execute(Counter.Increment(1))
    assert len(voters(groups[other])) == 3
    await close_all(groups)
