"""Faults that replace the leader of a `Cluster`."""

from __future__ import annotations

import signal
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Final

from mosaik.testing import Cluster

__all__ = ["LEADER_FAULTS", "failed_leader"]

LEADER_FAULTS: Final = ("pause", "partition", "kill")


@asynccontextmanager
async def failed_leader(cluster: Cluster, fault: str) -> AsyncGenerator[None]:
    """Inject a fault into the leader, enter once it has a successor, and undo the fault on exit."""
    leader = await cluster.leader()
    if fault == "pause":
        leader.pause()
    elif fault == "partition":
        cluster.partition([leader])
    else:
        await leader.kill()
        assert leader.process.exit_status == -signal.SIGKILL, f"{leader.name} exited on its own"
    await cluster.leader(among=[node for node in cluster if node is not leader])
    yield
    if fault == "pause":
        leader.resume()
    elif fault == "partition":
        cluster.heal()
    else:
        await leader.start()
    await cluster.wait_online()
