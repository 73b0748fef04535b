"""As many voters as can be missed go, the leader among them; the others have to go on.

What destroys no data must cost no more than an election. So this is asked of a group that is whole, with
nothing else going on, and within a few virtual seconds: before a place could be given away, and long before
anything that a bug would put off to "later".
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from mosaik.groups.runtime.log.io import WRITE_STALL_TIMEOUT
from mosaik.testing.simulation.checks import Property
from mosaik.testing.simulation.world.node import SimNode

if TYPE_CHECKING:
    from mosaik.testing.simulation.simulation import Simulation

__all__ = ["do_without_some"]

#: Virtual seconds in which the others serve.
_AT_ONCE: Final = 4.0
_LOOK_EVERY: Final = 0.25
#: Virtual seconds for which a write hangs.
_HANGS: Final = 2 * WRITE_STALL_TIMEOUT

Mend = Callable[[], object]
Probe = Callable[[SimNode, dict[SimNode, int]], None]


def do_without_some(simulation: Simulation, probe: Probe) -> None:
    """Has some voters go in one of several ways, requires that the others go on, and brings all back.

    Args:
        probe: gives a command to a node, and notes its index when it is done.

    Raises:
        Violation: they do not.
    """
    leader = next(node for node in simulation.nodes if node.leading)
    assert leader.core is not None
    voters = leader.core.view.configuration.voters
    others = [node for node in simulation.nodes if node.replica in voters and node is not leader]
    missed = (len(voters) - 1) // 2
    if not missed:
        return  # two are a majority only together
    gone = [leader, *simulation.chance.sample(others, missed - 1)]
    staying = [node for node in others if node not in gone]
    how = simulation.chance.choice([_killed, _without_power, _cut_off, _hanging])
    simulation.note(f"{how.__name__}: {[node.name for node in gone]}")
    repair = how(simulation, gone)
    probes: dict[SimNode, int] = {}
    deadline = simulation.scheduler.now + _AT_ONCE
    while not all(map(probes.get, staying)) and simulation.scheduler.now < deadline:
        for node in staying:
            if node not in probes:
                probe(node, probes)
        simulation.run_for(_LOOK_EVERY)
    simulation.ledger.require(
        all(map(probes.get, staying)),
        Property.LIVENESS,
        f"{[node.name for node in staying]} do not go on without {[node.name for node in gone]}",
    )
    if how in _STEPS_DOWN:
        simulation.run_for(_STEPS_DOWN[how])
        simulation.ledger.require(
            not leader.leading,
            Property.LIVENESS,
            f"{leader.name} goes on leading, and the others go on without it: {how.__name__}",
        )
    repair()


def _killed(_: Simulation, nodes: Sequence[SimNode]) -> Mend:
    """Their kernels say that their processes are gone."""
    for node in nodes:
        node.crash(lands=True)
    return partial(_start, nodes)


def _without_power(_: Simulation, nodes: Sequence[SimNode]) -> Mend:
    """Nobody says anything: they have to be missed."""
    for node in nodes:
        node.crash(lands=True, silent=True)
    return partial(_start, nodes)


def _start(nodes: Sequence[SimNode]) -> None:
    for node in nodes:
        node.start()


def _cut_off(simulation: Simulation, nodes: Sequence[SimNode]) -> Mend:
    """They live, and hear and say nothing; or they hear, and are not heard."""
    others = [node.peer for node in simulation.nodes if node not in nodes]
    one_way = simulation.chance.random() < 0.5
    return simulation.wires.sever([node.peer for node in nodes], others, one_way=one_way)


def _hanging(_: Simulation, nodes: Sequence[SimNode]) -> Mend:
    """Their disks take a write and do not return from it, which is no error."""
    ordinary = nodes[0].disk_seconds
    for node in nodes:
        node.disk_seconds = (_HANGS, _HANGS)

    def repair() -> None:
        for node in nodes:
            node.disk_seconds = ordinary

    return repair


#: Where a leader's process lives on: virtual seconds that it may lead after the others serve again.
_STEPS_DOWN: Final = {_cut_off: 0.75, _hanging: 1.5 * WRITE_STALL_TIMEOUT}
