"""A scripted fault: every disk loses different entries during a power failure.

Afterwards no log is complete, so no replica can lead without repair. Every entry is still intact on
some disk or in a snapshot, so the group must not lose any. Each disk is corrupted in two ranges,
with the ranges of the other disks in between, which forces each replica to fetch entries from peers that
are corrupt too. Random faults never cause this, because they leave a majority of the disks intact.
"""

from itertools import pairwise
from typing import Final

from tests.simulation.faults.corruption import corrupt_within, flip_bit
from tests.simulation.world.world import World

__all__ = ["inject_scattered_corruption"]

#: The nodes restart at random times within this many virtual seconds.
_RESTART_WINDOW: Final = 20.0


def inject_scattered_corruption(world: World) -> None:
    """Stop a group whose nodes have identical logs, corrupt every disk, and schedule the restarts."""
    durable = [node for node in world.nodes if not node.disk.volatile]
    pruned = min(node.store.last_pruned.index for node in durable)
    last = min(node.store.last for node in durable)
    for node in world.nodes:
        node.crash(power_loss=True)
    ranges = 2 * len(durable)
    bounds = [pruned + (last - pruned) * number // ranges for number in range(ranges + 1)]
    for node, (before, end) in zip([*durable, *durable], pairwise(bounds), strict=True):
        corrupt_within(node.disk, flip_bit, world.rng, before + 1, end)
    world.trace("fault: scattered corruption")
    world.ledger.counts["scattered corruption"] += 1
    for node in world.nodes:
        world.scheduler.after(world.rng.uniform(0.0, _RESTART_WINDOW), node.start)
