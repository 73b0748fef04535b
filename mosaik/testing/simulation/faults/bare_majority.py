"""A change of the voters that a bare majority committed, while the others were cut off; and then one of these
few, whose disk spoilt it, is the only one that returns.

With the new voters half of the old ones are a majority. The others, with the one that cannot read the change
any more, are a majority of the old voters: if it believed in these, they would elect a leader that has never
heard of what was committed. Faults that know nothing of each other hardly ever meet like this.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Final

from mosaik.consensus import Leave, Refused
from mosaik.errors import GroupError
from mosaik.groups import Group
from mosaik.primitives.ids import PeerId
from mosaik.testing.simulation.faults.budget import Budget
from mosaik.testing.simulation.faults.corruption import rotten_at_its_end, spoil_from
from mosaik.testing.simulation.world.node import SimNode

if TYPE_CHECKING:
    from mosaik.testing.simulation.simulation import Simulation

__all__ = ["forget_change"]

#: Virtual seconds: for which those who know of the change stay away, and after which a step is given up.
_AWAY: Final = 10.0
_PATIENCE: Final = 3.0


def forget_change(
    simulation: Simulation, budget: Budget, happened: Callable[[], None]
) -> Iterator[float]:
    """Plays it, and yields the virtual seconds to wait between its steps."""
    while (leader := _leader_of_an_even_number(simulation)) is None:
        yield 0.25
    few, gone = _divide(simulation, leader)
    simulation.operator.leaves(gone, 2 * _AWAY)
    peers = [node.peer for node in few]
    others = [node.peer for node in simulation.nodes if node not in few]
    repair = simulation.wires.sever(peers, others, one_way=False)
    simulation.operator.removes(leader, gone, _remove)
    yield from _until(lambda: _committed_without(leader, gone))
    forgetful = few[-1]
    if _committed_without(leader, gone) and budget.may_lose(forgetful):
        change = leader.store.hard_state.configs[-1]
        _crash(few)
        happened()
        spoil_from(forgetful.disk, rotten_at_its_end, simulation.chance, change)
        for node in few:
            node.start()
        # It has to remember quorum_loss its next write, too, that it misses something.
        term = forgetful.store.hard_state.term
        yield from _until(lambda: forgetful.store.hard_state.term > term, often=0.002)
        _crash(few)
        for node in few:
            simulation.operator.leaves(node, _AWAY)
        repair()
        forgetful.start()
        yield _AWAY
    repair()
    for node in few:
        node.start()


def _leader_of_an_even_number(simulation: Simulation) -> SimNode | None:
    """Who leads at least four voters that all run and hear each other."""
    leader = simulation.any_leader()
    if leader is None or leader.core is None or simulation.wires.cut:
        return None
    voters = leader.core.view.configuration.voters
    running = {
        node.replica for node in simulation.running() if not (node.suspect or node.disk.volatile)
    }
    even = len(voters) >= 4 and len(voters) % 2 == 0
    return leader if even and running.issuperset(voters) else None


def _divide(simulation: Simulation, leader: SimNode) -> tuple[list[SimNode], SimNode]:
    """The leader with a half of the voters, and one of the other half."""
    assert leader.core is not None
    voters = leader.core.view.configuration.voters
    others = [node for node in simulation.nodes if node.replica in voters and node is not leader]
    simulation.chance.shuffle(others)
    return [leader, *others[: len(voters) // 2 - 1]], others[-1]


async def _remove(group: Group[Any, Any, Any], peer: PeerId) -> None:
    """Removes a peer by a leader that has just made sure that it knows all changes, and was cut off then."""
    replica = group._driver  # pyright: ignore[reportPrivateUsage]  # `remove()` would make sure once more
    answer = await replica.request_change(lambda token: Leave(token, bytes(peer)))
    if isinstance(answer, Refused):
        raise GroupError(answer.reason)


def _committed_without(leader: SimNode, gone: SimNode) -> bool:
    """Whether the change that removes a voter is committed."""
    if leader.core is None:
        return False
    view, named = leader.core.view, leader.store.hard_state.configs
    return (
        gone.replica not in view.configuration.voters
        and bool(named)
        and named[-1] <= view.commit_index
    )


def _until(condition: Callable[[], bool], often: float = 0.05) -> Iterator[float]:
    """Waits for something, but not for ever: other faults may have come between."""
    waited = 0.0
    while not condition() and waited < _PATIENCE:
        waited += often
        yield often


def _crash(nodes: list[SimNode]) -> None:
    for node in nodes:
        node.crash(lands=True)
