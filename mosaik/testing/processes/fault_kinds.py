"""The built-in kinds of random faults, and what each needs of a cluster.

A fault returns when it has lasted long enough, and leaves the healing to its caller. It chooses its victim
by role, because a seed does not fix which node leads.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from random import Random
from typing import Final, Literal, NamedTuple

from mosaik.errors import ConfigError
from mosaik.storage import Capability
from mosaik.testing.processes.node import ClusterNode
from mosaik.testing.processes.proxy import missing_source_addresses
from mosaik.testing.processes.recovery import ClusterControls

type FaultName = Literal[
    "kill_leader",
    "kill_follower",
    "kill_all",
    "pause",
    "partition",
    "failing_disk",
    "slow_disk",
    "full_disk",
]

#: The range of a fault's duration, in election timeouts. Most faults of a leader cause an election.
_DURATION: Final = (0.5, 2.5)
#: The range of a slow disk's delay per commit, in election timeouts.
_DISK_DELAY: Final = (0.02, 0.3)


async def _kill_leader(cluster: ClusterControls, random: Random) -> None:
    leader = await cluster.leader()
    await leader.kill()
    await _hold(cluster, random)


async def _kill_follower(cluster: ClusterControls, random: Random) -> None:
    follower = await _choose_follower(cluster, random)
    await follower.kill()
    await _hold(cluster, random)


async def _kill_all(cluster: ClusterControls, _: Random) -> None:
    await cluster.kill()


async def _pause(cluster: ClusterControls, random: Random) -> None:
    victim = await _choose_victim(cluster, random)
    victim.pause()
    await _hold(cluster, random)


async def _partition(cluster: ClusterControls, random: Random) -> None:
    cluster.partition([await _choose_victim(cluster, random)])
    await _hold(cluster, random)


async def _fail_disk(cluster: ClusterControls, random: Random) -> None:
    victim = await _choose_victim(cluster, random)
    disk = cluster.disk(victim)
    has_failed_before = disk.failed_syncs > 0
    disk.fail_sync()
    await _hold(cluster, random)
    if has_failed_before:
        await victim.kill()  # By design, the same process would exit at a third failure.


async def _slow_disk(cluster: ClusterControls, random: Random) -> None:
    delay = random.uniform(*_DISK_DELAY) * cluster.consensus.election_timeout
    cluster.disk(await _choose_victim(cluster, random)).slow_down(round(delay, 3))
    await _hold(cluster, random)


async def _fill_disk(cluster: ClusterControls, random: Random) -> None:
    cluster.disk(await _choose_victim(cluster, random)).fill()
    await _hold(cluster, random)


async def _choose_victim(cluster: ClusterControls, random: Random) -> ClusterNode:
    """Choose the node that gets a fault. Half of the time it is the leader, whose faults disrupt the most."""
    if len(cluster.nodes) == 1 or random.random() < 0.5:
        return await cluster.leader()
    return await _choose_follower(cluster, random)


async def _choose_follower(cluster: ClusterControls, random: Random) -> ClusterNode:
    leader = await cluster.leader()
    return random.choice([node for node in cluster.nodes if node is not leader])


async def _hold(cluster: ClusterControls, random: Random) -> None:
    await asyncio.sleep(random.uniform(*_DURATION) * cluster.consensus.election_timeout)


class FaultKind(NamedTuple):
    """A built-in kind of fault.

    `promise` is the capability that a store must declare to be expected to survive the fault. `needs` names
    what the cluster must have: a follower, or a network or a disk that accepts injected faults.
    """

    inject: Callable[[ClusterControls, Random], Awaitable[None]]
    promise: Capability | None = None
    needs: Literal["follower", "network", "disk"] | None = None

    def find_obstacle(self, cluster: ClusterControls) -> str | None:
        """Return why the fault cannot be injected into a cluster, or None."""
        if self.needs in {"follower", "network"} and len(cluster.nodes) == 1:
            return "it needs at least two nodes"
        if self.needs in {"network", "disk"} and not cluster.instrumented:
            return "it needs Cluster(..., instrumented=True)"
        if self.needs == "network" and (missing := missing_source_addresses(len(cluster.nodes))):
            return f"it needs the loopback addresses {', '.join(missing)}"
        if self.needs == "disk":
            try:
                cluster.disk(cluster.nodes[0])
            except ConfigError as error:
                return str(error)
        return None


KINDS: Final[Mapping[str, FaultKind]] = {
    "kill_leader": FaultKind(_kill_leader, Capability.KILL_SAFE),
    "kill_follower": FaultKind(_kill_follower, Capability.KILL_SAFE, "follower"),
    "kill_all": FaultKind(_kill_all, Capability.KILL_SAFE),
    "pause": FaultKind(_pause),
    "partition": FaultKind(_partition, needs="network"),
    "failing_disk": FaultKind(_fail_disk, Capability.SYNC_FAILURE_SAFE, "disk"),
    "slow_disk": FaultKind(_slow_disk, needs="disk"),
    # The node reopens its store, which must then still have its data.
    "full_disk": FaultKind(_fill_disk, Capability.KILL_SAFE, "disk"),
}
