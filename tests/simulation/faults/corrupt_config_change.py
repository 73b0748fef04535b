"""A scripted fault: a replica loses a committed configuration change to corruption.

Theory of operation
-------------------
The group has an even number of voters. Independent random faults almost never produce this sequence:

1. Half of the voters, including the leader, are partitioned from the rest.
2. The leader removes a voter of the other half. Its own half is a majority of the new configuration,
   so the change commits.
3. The leader's half crashes, and the change is corrupted on the disk of one of them, the victim.
4. The partition heals, and only the victim restarts.

The victim and the other half now form a majority of the old configuration. If the victim fell back to
that configuration, they would elect a leader that lacks a committed entry.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final

from mosaik.consensus import Leave, Refused
from mosaik.errors import GroupError
from mosaik.groups import Group
from mosaik.primitives.ids import PeerId
from tests.simulation.faults.budget import FaultBudget
from tests.simulation.faults.corruption import corrupt_tail, flip_bit_near_end
from tests.simulation.faults.operator import Operator
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World

__all__ = ["corrupt_config_change"]

#: Virtual seconds for which the nodes that can read the change stay down.
_DOWN_SECONDS: Final = 10.0
#: Virtual seconds after which the script stops waiting for a condition.
_STEP_TIMEOUT: Final = 3.0


def corrupt_config_change(
    world: World, budget: FaultBudget, operator: Operator, record: Callable[[], None]
) -> Iterator[float]:
    """Run the script. Yield the virtual seconds to wait before each next step."""
    while (leader := _leader_of_even_group(world)) is None:
        yield 0.25
    half, removed = _split_voters(world, leader)
    budget.expect_removal(removed, 2 * _DOWN_SECONDS)
    inside = [node.peer for node in half]
    outside = [node.peer for node in world.nodes if node not in half]
    heal = world.network.partition(inside, outside, one_way=False)
    operator.request_removal(leader, removed, _remove_without_barrier)
    yield from _wait_until(lambda: _is_removal_committed(leader, removed))
    victim = half[-1]
    if _is_removal_committed(leader, removed) and budget.can_lose(victim):
        change_index = leader.store.hard_state.configs[-1]
        _crash_all(half)
        record()
        corrupt_tail(victim.disk, flip_bit_near_end, world.rng, change_index)
        for node in half:
            node.start()
        # Let the victim write a new hard state. It must still remember the lost entries after that.
        term = victim.store.hard_state.term
        yield from _wait_until(lambda: victim.store.hard_state.term > term, interval=0.002)
        _crash_all(half)
        for node in half:
            budget.expect_removal(node, _DOWN_SECONDS)
        heal()
        victim.start()
        yield _DOWN_SECONDS
    heal()
    for node in half:
        node.start()


def _leader_of_even_group(world: World) -> SimNode | None:
    """Return a leader with an even number of voters, at least four, all healthy and connected."""
    leader = world.random_leader()
    if leader is None or world.network.blocked:
        return None
    voters = leader.configuration.voters
    healthy = {
        node.replica
        for node in world.running_nodes()
        if not (node.has_suspect_tail or node.disk.volatile)
    }
    is_even = len(voters) >= 4 and len(voters) % 2 == 0
    return leader if is_even and healthy.issuperset(voters) else None


def _split_voters(world: World, leader: SimNode) -> tuple[list[SimNode], SimNode]:
    """Return half of the voters, starting with the leader, and one voter of the other half."""
    voters = leader.configuration.voters
    others = [node for node in world.nodes if node.replica in voters and node is not leader]
    world.rng.shuffle(others)
    return [leader, *others[: len(voters) // 2 - 1]], others[-1]


async def _remove_without_barrier(group: Group[Any, Any, Any], peer: PeerId) -> None:
    """Remove a peer as `Group.remove` does if the partition starts just after its leadership check."""
    requests = group._requests  # pyright: ignore[reportPrivateUsage]  # `remove` would repeat the check
    answer = await requests.change(lambda token: Leave(token, bytes(peer)))
    if isinstance(answer, Refused):
        raise GroupError(answer.reason)


def _is_removal_committed(leader: SimNode, removed: SimNode) -> bool:
    if leader.core is None:
        return False
    view, config_indexes = leader.core.view, leader.store.hard_state.configs
    return (
        removed.replica not in view.configuration.voters
        and bool(config_indexes)
        and config_indexes[-1] <= view.commit_index
    )


def _wait_until(condition: Callable[[], bool], interval: float = 0.05) -> Iterator[float]:
    """Poll a condition with a timeout, because another fault may keep it from ever holding."""
    waited = 0.0
    while not condition() and waited < _STEP_TIMEOUT:
        waited += interval
        yield interval


def _crash_all(nodes: list[SimNode]) -> None:
    for node in nodes:
        node.crash(persist_write=True)
