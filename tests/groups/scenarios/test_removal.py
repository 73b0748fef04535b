"""One member removes another one for good."""

from __future__ import annotations

import pytest

from mosaik.errors import GroupError
from mosaik.machines import Counter
from tests.groups.fakes import World, fast
from tests.groups.test_group import CounterGroup, close_all, formed, join, voters
from tests.waiting import until


def members(group: CounterGroup) -> list[bytes]:
    """Who belongs to the group, as this node knows."""
    view = group._driver.view
    assert view is not None
    return [member.replica.peer for member in view.configuration.members]


async def test_a_dead_peer_can_be_removed(world: World) -> None:
    nodes, groups = await formed(world)
    victim = next(i for i, group in enumerate(groups) if not group.is_leader)
    rest = [group for i, group in enumerate(groups) if i != victim]
    nodes[victim].crash()
    await rest[0].remove(nodes[victim].peer)
    await rest[1].execute(Counter.Increment(1))
    assert len(voters(rest[1])) == 2
    await close_all(groups)


async def test_a_member_that_is_behind_removes_whom_it_has_not_heard_of(world: World) -> None:
    """By its own configuration that one is nobody yet, and another one might be whom he was before."""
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


async def test_a_leader_that_has_just_died_can_be_removed_at_once(world: World) -> None:
    """The others still believe in it, and have to elect another one first."""
    nodes, groups = await formed(world)
    dead = next(i for i, group in enumerate(groups) if group.is_leader)
    rest = [group for i, group in enumerate(groups) if i != dead]
    nodes[dead].crash()
    await rest[0].remove(nodes[dead].peer)
    await rest[1].execute(Counter.Increment(1))
    assert nodes[dead].peer not in members(rest[1])
    await close_all(groups)


async def test_who_would_remove_himself_is_told_to_leave(world: World) -> None:
    nodes, groups = await formed(world)
    other = next(i for i, group in enumerate(groups) if not group.is_leader)
    with pytest.raises(GroupError, match=r"by leave\(\)"):
        await groups[other].remove(nodes[other].peer)
    await groups[other].execute(Counter.Increment(1))
    assert len(voters(groups[other])) == 3
    await close_all(groups)
