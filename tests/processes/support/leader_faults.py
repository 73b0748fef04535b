"""Faults that replace the leader of a `Cluster`."""

from __future__ import annotations

import signal
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Final

from mosaik.testing import Cluster
from tests.processes.support.suspension import SUSPEND

__all__ = ["LEADER_FAULTS", "failed_leader"]

LEADER_FAULTS: Final = ("pause", "partition", "kill")


@asynccontextmanager
async def failed_leader(cluster: Cluster, fault: str) -> AsyncGenerator[None]:
    """Inject a fault into the leader, enter once it has a successor, and undo the fault on exit.

    Besides `LEADER_FAULTS` there is "suspend", for a cluster that has the wrapper of `suspension`. As
    with a virtual machine, the leader resumes before the traffic that it has missed is sent again.
    """
    leader = await cluster.leader()
    if fault == "pause":
        leader.pause()
    elif fault == "suspend":
        leader.process.send_signal(SUSPEND)
        cluster.partition([leader])
    elif fault == "partition":
        cluster.partition([leader])
    else:
        await leader.kill()
        assert leader.process.exit_status == -signal.SIGKILL, f"{leader.name} exited on its own"
    await cluster.leader(among=[node for node in cluster if node is not leader])
    yield
    if fault == "pause":
        leader.resume()
    elif fault == "suspend":
        leader.resume()
        while leader.leader_term is not None:
            await leader.wait_for_event(lambda _: True, after=leader.event_count)
        cluster.heal()
    elif fault == "partition":
        cluster.heal()
    else:
        await leader.start()
    await cluster.wait_online()
