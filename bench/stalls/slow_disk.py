"""Loads a cluster on a disk whose every sync takes 200 ms, and returns the stalls of its nodes."""

import asyncio
import shutil
import subprocess
from typing import Final

from bench.stalls.loopwatch import Stall
from bench.stalls.watched import stalls_of
from mosaik.groups import Observer
from mosaik.machines import Map
from mosaik.network import Network
from mosaik.testing import Cluster

__all__ = ["SLOW", "SYNC", "can_trace", "under_load"]

#: Seconds that each sync takes.
SYNC: Final = 0.2
#: The command that runs a node on such a disk.
SLOW: Final = [
    *("strace", "-D", "-f", "-qq", "--seccomp-bpf", "-o", "/dev/null"),
    *("-e", "trace=fdatasync,fsync"),
    *("-e", f"inject=fdatasync,fsync:delay_enter={SYNC * 1000:.0f}ms"),
]


def can_trace() -> bool:
    """Return True if strace is installed and permitted to inject delays."""
    if shutil.which("strace") is None:
        return False
    return subprocess.run([*SLOW, "true"], capture_output=True, check=False).returncode == 0


async def under_load(cluster: Cluster, seconds: float) -> list[Stall]:
    """Return the stalls of all nodes while 64 callers write."""
    async with Network(cluster.network, bootstrap=cluster.addresses) as network:
        builder = network.groups().with_key(cluster.key).with_state_machine(Map(str, str))
        config = cluster.consensus.with_leadership(Observer())
        async with builder.with_consensus_config(config).join() as group:
            await group.when().online()
            loop = asyncio.get_running_loop()
            quickest = float("inf")

            async def client(number: int) -> None:
                nonlocal quickest
                while loop.time() < deadline:
                    started = loop.time()
                    await group.execute(Map.Insert(f"key-{number}", "x" * 100))
                    quickest = min(quickest, loop.time() - started)

            await asyncio.gather(*(stalls_of(node, clear=True) for node in cluster))
            deadline = loop.time() + seconds
            async with asyncio.TaskGroup() as clients:
                for number in range(64):
                    clients.create_task(client(number))
            assert quickest >= SYNC, "the syncs were not slowed down"
            return [stall for node in cluster for stall in await stalls_of(node)]
