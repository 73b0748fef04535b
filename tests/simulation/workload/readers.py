"""The additional workload of `Scenario.leases`: strong queries in bursts, which take and use read leases.

The gaps between the bursts let leases end, and the group become quiescent. A query may also reach a paused
process, which then runs it before it learns what has happened since.
"""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final

from mosaik.errors import ClusterLost, GroupTerminated, QueryOffline
from mosaik.machines import Map
from mosaik.machines.key_value import Get
from tests.simulation.checks import Property
from tests.simulation.checks.release import Release
from tests.simulation.faults.injector import FaultInjector
from tests.simulation.scenario import Scenario
from tests.simulation.world.box_office import office_of
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World

__all__ = ["Readers", "strong_query"]

#: The mean virtual seconds between two bursts, and between the queries of one.
_BURST_SECONDS, _QUERY_SECONDS = 0.4, 0.1
_BURST_QUERIES: Final = 4


class Readers:
    """Queries random members for as long as there are faults."""

    def __init__(self, world: World, faults: FaultInjector) -> None:
        self._world: Final = world
        self._faults: Final = faults

    def start(self) -> None:
        """Start one burst, and schedule the next."""
        world = self._world
        if not self._faults.active:
            return
        if (node := world.random_node()) is not None:
            node.spawn(partial(self._burst, node))
        world.scheduler.after(world.rng.expovariate(1 / _BURST_SECONDS), self.start)

    async def _burst(self, node: SimNode) -> None:
        try:
            with suppress(QueryOffline, GroupTerminated, ClusterLost):
                for _ in range(_BURST_QUERIES):
                    await self._read(node)
                    await asyncio.sleep(self._world.rng.expovariate(1 / _QUERY_SECONDS))
        except Exception as error:  # reported as a violation
            self._world.report_error(error, f"a query at {node.name}")

    async def _read(self, node: SimNode) -> None:
        world, group, cluster_id = self._world, node.group, node.cluster_id
        if group is None or node.closing:
            return
        started, committed = world.now, len(world.ledger.cluster(cluster_id).committed)
        query = strong_query(world.scenario, node.running_release)
        index = int((await group.query_at(query)).state_position)
        world.require(
            index >= committed or node.cluster_id != cluster_id,
            Property.READ_LINEARIZABLE,
            f"{node.name} ran a strong query at index {index}, although {committed} was committed before",
        )
        # Every message takes time, and without a lease only a sole voter needs none.
        if world.now == started and node.core is not None and len(node.configuration.voters) > 1:
            world.ledger.counts[f"leased reads: {'leader' if node.is_leader else 'follower'}"] += 1


def strong_query(scenario: Scenario, release: Release) -> object:
    """Return a query of the scenario's state machine, for a process with this code."""
    if scenario.machine:
        return office_of(release).contents()
    return Map.Get("a") if scenario.has_map else Get("a")
