"""A new client's time to its first result and its memory, for an empty group and a large one."""

import asyncio
from pathlib import Path
from statistics import median
from typing import Final

from bench.alternation import alternate
from bench.clients.processes import key_value_group, leader_config, workers
from bench.load import VALUE
from bench.report import table
from bench.snapshot_member import peak_memory
from bench.snapshots import MIB
from mosaik.coordination import KV
from mosaik.machines.key_value import Put
from mosaik.machines.key_value.limits import MAX_OPERATIONS
from mosaik.testing import Cluster

__all__ = ["run"]

#: The transactions in flight while the group is filled.
_WRITERS: Final = 8


async def run(directory: Path, storage: str, *, keys: int, runs: int) -> str:
    """Start ``runs`` clients on each of the two groups in turn, and return a table of the medians."""
    async with (
        key_value_group(directory / "empty", storage) as empty,
        key_value_group(directory / "full", storage) as full,
    ):
        await _fill(full, keys)
        sides = await alternate((empty, full), _measure, runs)
    times = [median(seconds for seconds, _ in side) * 1000 for side in sides]
    sizes = [median(size for _, size in side) / MIB for side in sides]
    lines = [["a new client", "empty group", f"{keys:,} keys", "ratio"]]
    for name, (small, large) in ("first result ms", times), ("peak memory MiB", sizes):
        lines.append([name, f"{small:.1f}", f"{large:.1f}", f"{large / small:.2f}"])
    return table(lines, labels=1)


def _key(number: int) -> str:
    return f"key-{number:012}"


async def _fill(cluster: Cluster, keys: int) -> None:
    starts, value = iter(range(0, keys, MAX_OPERATIONS)), VALUE.encode()

    async def write(store: KV) -> None:
        for start in starts:
            numbers = range(start, min(start + MAX_OPERATIONS, keys))
            await store.transaction(then=[Put(_key(number), value) for number in numbers])

    async with cluster.client(timeout=120) as client:
        before = await KV(client).count()
        await asyncio.gather(*(write(KV(client)) for _ in range(_WRITERS)))
        assert await KV(client).count() == before + keys
    applied = (await (await cluster.leader()).status())["applied"]
    await asyncio.gather(*(node.wait_applied(applied, timeout=120) for node in cluster))


async def _measure(cluster: Cluster) -> tuple[float, int]:
    async with workers(cluster.directory, 1) as (worker,):
        config = await leader_config(cluster)
        seconds = await worker.request("first_result", target=config, key=_key(0))
        return seconds, peak_memory(worker.pid)
