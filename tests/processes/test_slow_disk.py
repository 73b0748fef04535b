"""A disk whose every sync takes 200 ms slows commands down, and stalls no event loop."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
from pathlib import Path

import pytest

from mosaik.groups.config import Observer
from mosaik.machines import Map
from mosaik.network import Network
from mosaik.storage import list_backends
from mosaik.testing import Cluster
from tests.processes.support.loopwatch import worst
from tests.processes.support.replay import stalls_of

pytestmark = [pytest.mark.slow, pytest.mark.alone]

#: Seconds that each fdatasync takes, and the longest acceptable stall of an event loop.
SYNC = 0.2
STALL = 0.010
WINDOWS = 10

SLOW = [
    *("strace", "-D", "-f", "-qq", "--seccomp-bpf", "-o", "/dev/null"),
    *("-e", "trace=fdatasync,fsync"),
    *("-e", f"inject=fdatasync,fsync:delay_enter={SYNC * 1000:.0f}ms"),
]


def can_trace() -> bool:
    """Return True if strace is installed and permitted to inject delays."""
    if shutil.which("strace") is None:
        return False
    return subprocess.run([*SLOW, "true"], capture_output=True, check=False).returncode == 0


@pytest.mark.skipif(not can_trace(), reason="strace is missing, or may not trace here")
@pytest.mark.parametrize("backend", ["sqlite", "lmdb", "rocksdb"])
async def test_slow_sync_does_not_stall_event_loop(tmp_path: Path, backend: str) -> None:
    row = next(each for each in list_backends() if each.scheme == backend)
    if not row.importable:
        pytest.skip(row.problem)
    consensus = {"bootstrap_delay": 0.3}
    machine = "tests.processes.support.watched:watched_map"
    async with Cluster(
        tmp_path, storage=backend, consensus=consensus, machine=machine, wrapper=SLOW
    ) as cluster:
        await cluster.wait_online()
        stalls: list[float] = []
        # Other programs can occasionally delay a node for longer than the limit. A loop that blocks
        # on the disk would stall in every window, so one good window suffices.
        for _ in range(WINDOWS):
            longest, latency = await under_load(cluster, seconds=2.0)
            assert latency >= SYNC, "the syncs were not slowed down, so the test is vacuous"
            stalls.append(longest)
            if longest <= STALL:
                break
    assert min(stalls) <= STALL, stalls


async def under_load(cluster: Cluster, seconds: float) -> tuple[float, float]:
    """Return the longest stall of any node under load, and the lowest command latency."""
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
            return max([worst(await stalls_of(node)).seconds for node in cluster]), quickest
