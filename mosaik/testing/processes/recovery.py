"""Undo every fault of a cluster, and wait until all its nodes work again."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, Protocol

from mosaik._system.processes import Signals
from mosaik.errors import ConfigError
from mosaik.protocol.identity.config import ConsensusConfig
from mosaik.storage import Capability
from mosaik.testing.offline import StoredLog
from mosaik.testing.processes.node import ClusterNode, NodeDisk
from mosaik.testing.processes.process import ProcessEnded

#: The default for the seconds that a cluster may take to recover.
RECOVERY_TIMEOUT: Final = 60.0
#: Seconds between two requests for a node's status. No event reports the applied index.
POLL_INTERVAL: Final = 0.05


class ClusterControls(Protocol):
    """The part of `Cluster` that the random faults and the final consistency check use.

    This is a protocol because the module of `Cluster` imports their modules.
    """

    @property
    def nodes(self) -> Sequence[ClusterNode]: ...
    @property
    def instrumented(self) -> bool: ...
    @property
    def consensus(self) -> ConsensusConfig: ...
    async def start(self) -> None: ...
    async def kill(self) -> None: ...
    async def leader(self) -> ClusterNode: ...
    def partition(self, *sides: Sequence[ClusterNode]) -> None: ...
    def heal(self) -> None: ...
    def disk(self, node: ClusterNode) -> NodeDisk: ...
    async def read_logs(self, command_type: Any) -> Mapping[str, StoredLog]: ...


def undo_faults(cluster: ClusterControls) -> None:
    """Heal the network and the disks, and resume the paused nodes."""
    if cluster.instrumented:
        cluster.heal()
    for node in cluster.nodes:
        with suppress(ConfigError):  # It has no disk that can fail.
            cluster.disk(node).heal()
        with suppress(ProcessEnded, ProcessLookupError):
            node.resume()


async def recover(cluster: ClusterControls, timeout: float) -> None:
    """Undo all faults, start the nodes that the test has ended, and wait until all have caught up.

    Raises:
        ProcessEnded: A node has exited on its own, or `timeout` seconds have passed.
    """
    __tracebackhide__ = True
    undo_faults(cluster)
    for node in cluster.nodes:
        # A restart would hide the crash.
        if abs(node.process.exit_status or 0) not in {0, Signals.SIGKILL, Signals.SIGTERM}:
            raise node.process._make_error("exited on its own")  # pyright: ignore[reportPrivateUsage]
    await cluster.start()
    deadline = asyncio.get_running_loop().time() + timeout
    applied = max(each["applied"] for each in await read_statuses(cluster))
    while unready := await _find_unready(cluster, applied):
        if asyncio.get_running_loop().time() > deadline:
            raise unready.process._make_error(  # pyright: ignore[reportPrivateUsage]
                f"was not online at entry {applied} within {timeout:g} s, though no fault is active"
            )
        await asyncio.sleep(POLL_INTERVAL)


async def _find_unready(cluster: ClusterControls, applied: int) -> ClusterNode | None:
    """Return a node that is offline, lags, or follows another leader than the first node does."""
    statuses = await read_statuses(cluster)
    for node, status in zip(cluster.nodes, statuses, strict=True):
        has_leader = status["leader"] is not None and status["leader"] == statuses[0]["leader"]
        if not (node.is_online and has_leader and status["applied"] >= applied):
            return node
    return None


async def read_statuses(cluster: ClusterControls) -> Sequence[Mapping[str, Any]]:
    """Return `ClusterNode.status` of each node."""
    return [await node.status() for node in cluster.nodes]


async def read_capabilities(cluster: ClusterControls) -> frozenset[Capability]:
    """Return the capabilities, such as kill safety, that the stores of all nodes declare.

    A node is ignored if its store is not open.
    """
    declared = [each.get("capabilities") for each in await read_statuses(cluster)]
    return frozenset(Capability).intersection(*(each for each in declared if each is not None))
