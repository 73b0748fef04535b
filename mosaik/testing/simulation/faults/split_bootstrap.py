"""The beginning of a group whose nodes cannot see each other: some found histories by themselves, and all but
one of these dissolve when they meet."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from mosaik.machines import Map
from mosaik.testing.simulation.checks import Property
from mosaik.testing.simulation.workload.clients import PASSING

if TYPE_CHECKING:
    from mosaik.testing.simulation.simulation import Simulation

__all__ = ["found_apart"]

#: Virtual seconds for which wires are cut.
_APART: Final = 7.0
#: Within so many more, all belong to one history.
_LIMIT: Final = 60.0


def found_apart(simulation: Simulation) -> None:
    """Runs until all nodes belong to one history. Commands are given in one of them only: two that both hold
    some are never merged.

    Raises:
        Violation: a rule was broken, or they did not become one.
    """
    chance, wires, scheduler = simulation.chance, simulation.wires, simulation.scheduler
    peers = [node.peer for node in simulation.nodes]
    served = b""
    while scheduler.now < _APART:
        wires.heal()
        inside = sorted(chance.sample(peers, chance.randrange(1, len(peers))))
        outside = [peer for peer in peers if peer not in inside]
        wires.sever(inside, outside, one_way=chance.random() < 0.3)
        node = simulation.any_node()
        if node is not None and chance.random() < 0.4:
            node.crash()
            scheduler.after(0.4, node.start)
        simulation.run_for(chance.uniform(0.2, 1.5))
        served = _serve_one(simulation, served)
    wires.heal()
    while not _are_one(simulation):
        shown = {node.name: node.cluster_id[:3].hex() for node in simulation.nodes}
        in_time = scheduler.now < _APART + _LIMIT
        simulation.ledger.require(in_time, Property.LIVENESS, f"these never became one: {shown}")
        simulation.run_for(0.5)
    simulation.apart = False


def _serve_one(simulation: Simulation, cluster_id: bytes) -> bytes:
    """Gives a command in a history, or in another one if that is no more; answers in which."""
    chance, known = simulation.chance, simulation.ledger.clusters

    def incarnations(cluster_id: bytes) -> bool:
        ledger = known.get(cluster_id)
        return (
            ledger is not None and ledger.bootstrapped and not (ledger.abandoned_for or ledger.dead)
        )

    serving = [node for node in simulation.nodes if node.serving]
    if not incarnations(cluster_id):
        living = sorted({node.cluster_id for node in serving if incarnations(node.cluster_id)})
        cluster_id = chance.choice(living) if living else b""
    inside = [node for node in serving if cluster_id and node.cluster_id == cluster_id]
    if inside:
        simulation.ledger.counts["asked while apart"] += 1
        command = Map.Insert("apart", chance.getrandbits(30))
        simulation.clients.ask(PASSING, chance.choice(inside), command)
    return cluster_id


def _are_one(simulation: Simulation) -> bool:
    """Whether all belong to one history for good.

    Whoever only asked to be let in, and holds nothing yet, may still give that up and found one alone.
    """
    # As the disks have it: a core that has just changed its history still has the old entries there.
    histories = {node.store.hard_state.cluster_id for node in simulation.nodes}
    everybody = all(node.serving and node.store.last for node in simulation.nodes)
    return everybody and len(histories) == 1
