"""The processes that the benchmarks of clients share."""

import asyncio
import sys
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

from mosaik.testing import Cluster
from mosaik.testing.processes.process import Process

__all__ = ["key_value_group", "leader_config", "workers"]


@asynccontextmanager
async def key_value_group(directory: Path, storage: str) -> AsyncGenerator[Cluster]:
    """Run three `KeyValue` nodes with default settings."""
    async with Cluster(directory, storage=storage, machine="mosaik.machines:KeyValue") as cluster:
        await cluster.wait_online()
        yield cluster


async def leader_config(cluster: Cluster) -> str:
    """Return the leader's configuration file. A client that reads it dials the leader first."""
    return str(cluster.directory / f"{(await cluster.leader()).name}.toml")


@asynccontextmanager
async def workers(directory: Path, count: int) -> AsyncGenerator[list[Process]]:
    """Run processes of `bench.clients.worker`, and wait until they are ready."""
    command = [sys.executable, "-m", "bench.clients.worker"]
    processes = [Process(command, log=directory / "workers.log") for _ in range(count)]
    try:
        for process in processes:
            await process.start()
        for process in processes:
            await process.wait_for_event("ready", timeout=120)
        yield processes
    finally:
        await asyncio.gather(*(process.kill() for process in processes))
