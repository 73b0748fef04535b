"""Every disk loses other entries, while all machines are without power.

No log is whole then, and none can lead as it is; but each entry can be read somewhere, so nothing may be
missed. Each disk loses something in two places, with what the others lose between them: nobody can lend a
whole log. The other faults never do this: they leave a majority of the disks alone.
"""

from __future__ import annotations

from itertools import pairwise
from typing import TYPE_CHECKING, Final

from mosaik.testing.simulation.faults.corruption import flipped, spoil_within

if TYPE_CHECKING:
    from mosaik.testing.simulation.simulation import Simulation

__all__ = ["scatter_damage"]


#: Machines start within so many virtual seconds of each other.
_APART: Final = 20.0


def scatter_damage(simulation: Simulation) -> None:
    """Does it to a group whose nodes all hold the same log, and starts them again, one after the other."""
    running = [node for node in simulation.nodes if not node.left]
    nodes = [node for node in running if not node.disk.volatile]
    last = min(node.store.last for node in nodes)
    for node in running:
        node.crash(silent=True)
    parts = [last * number // (2 * len(nodes)) for number in range(2 * len(nodes) + 1)]
    for node, (before, end) in zip([*nodes, *nodes], pairwise(parts), strict=True):
        spoil_within(node.disk, flipped, simulation.chance, before + 1, end)
    simulation.note("every disk has lost other entries")
    simulation.ledger.counts["scattered damage"] += 1
    for node in running:
        simulation.scheduler.after(simulation.chance.uniform(0.0, _APART), node.start)
