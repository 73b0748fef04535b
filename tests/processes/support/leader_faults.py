"""Faults of the leader of a `Cluster`, or of another node."""

from __future__ import annotations

import signal
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Final

from mosaik.testing import Cluster, ClusterNode
from tests.processes.support.suspension import SUSPEND

__all__ = ["LEADER_FAULTS", "failed_leader", "failed_node"]

LEADER_FAULTS: Final = ("pause", "partition", "kill")


@asynccontextmanager
async def failed_leader(cluster: Cluster, fault: str) -> AsyncGenerator[None]:
    """Inject a fault into the leader, enter once it has a successor, and undo the fault on exit.

    Besides `LEADER_FAULTS` there is "suspend", for a cluster that has the wrapper of `suspension`. As
    with a virtual machine, the leader resumes before the traffic that it has missed is sent again.
    """
    async with failed_node(cluster, await cluster.leader(), fault):
        yield


@asynccontextmanager
async def failed_node(cluster: Cluster, victim: ClusterNode, fault: str) -> AsyncGenerator[None]:
    """Do as `failed_leader` to any node. Enter once one of the others leads."""
    if fault == "pause":
        victim.pause()
    elif fault == "suspend":
        victim.process.send_signal(SUSPEND)
        cluster.partition([victim])
    elif fault == "partition":
        cluster.partition([victim])
    else:
        await victim.kill()
        assert victim.process.exit_status == -signal.SIGKILL, f"{victim.name} exited on its own"
    await cluster.leader(among=[node for node in cluster if node is not victim])
    yield
    if fault == "pause":
        victim.resume()
    elif fault == "suspend":
        victim.resume()
        while victim.leader_term is not None:
            await victim.wait_for_event(lambda _: True, after=victim.event_count)
        cluster.heal()
    elif fault == "partition":
        cluster.heal()
    else:
        await victim.start()
    await cluster.wait_online()
