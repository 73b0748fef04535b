"""Three members with default settings. The callers share a client in this process."""

import asyncio
import os
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from bench.tasks.machine import Jobs
from bench.tasks.starts import SILENT, listening
from bench.tasks.system import TaskSystem
from mosaik import Client, Operator
from mosaik.testing import Cluster, Process

_MACHINE: Final = f"{Jobs.__module__}:{Jobs.__name__}"


@dataclass
class _Mosaik:
    worker: Process
    cluster: Cluster
    client: Client[Any, Any, Any]
    operator: Operator
    kind: str

    async def enqueue(self, port: int) -> tuple[float, float]:
        called = time.monotonic()
        await self.client.execute(Jobs.add(port, self.kind))
        return called, time.monotonic()

    async def load(self, callers: int, until: float) -> int:
        count = 0

        async def repeat() -> None:
            nonlocal count
            while time.monotonic() < until:
                await self.enqueue(SILENT)
                count += 1

        await asyncio.gather(*(repeat() for _ in range(callers)))
        return count

    async def is_idle(self) -> bool:
        return not await self.operator.tasks.list(limit=1)

    async def pids(self) -> list[int]:
        return [os.getpid(), *(node.process.pid for node in self.cluster)]


@asynccontextmanager
async def running(directory: Path, *, storage: str, kind: str) -> AsyncGenerator[TaskSystem]:
    """Run a group whose tasks are of one of the `KINDS`."""
    async with Cluster(directory, storage=storage, machine=_MACHINE) as cluster:
        await cluster.wait_online()
        leader = await cluster.leader()
        async with (
            cluster.client() as client,
            Operator(cluster.network, bootstrap=[leader.address], key=cluster.key) as operator,
        ):
            yield _Mosaik(leader.process, cluster, client, operator, kind)


async def reruns(directory: Path, storage: str, kills: int) -> list[float]:
    """Kill leaders while they run a task, and return the seconds until each task started again."""
    delays: list[float] = []
    async with Cluster(directory, storage=storage, machine=_MACHINE) as cluster:
        for number in range(kills):
            await cluster.start()
            await cluster.wait_online()
            leader = await cluster.leader()
            with listening() as (port, started):
                await leader.execute(Jobs.add_endless(port))
                await started()
                await asyncio.sleep(1 + number / kills)  # Vary the time since the last heartbeat.
                killed = time.monotonic()
                await leader.kill()
                delays.append(await started() - killed)
    return delays
