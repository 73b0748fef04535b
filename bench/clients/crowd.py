"""Many clients that are connected to one group and use it at the same time."""

import asyncio
import resource
import time
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import quantiles
from typing import Final

from bench.clients.processes import key_value_group
from bench.snapshot_member import peak_memory
from mosaik.coordination import KV

__all__ = ["run"]

#: The clients that connect at a time. All share this process, so more would slow each handshake.
_CONNECTING: Final = 20


async def run(directory: Path, storage: str, *, clients: int, seconds: float) -> str:
    """Connect the clients, keep each one busy, and return a summary. A failed call raises."""
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))  # The nodes inherit it.
    async with key_value_group(directory / "crowd", storage) as cluster, AsyncExitStack() as stack:
        leader = await cluster.leader()
        term, memory = leader.leader_term or 0, peak_memory(leader.process.pid)
        crowd = [cluster.client(timeout=60) for _ in range(clients)]
        stack.push_async_callback(lambda: asyncio.gather(*(each.close() for each in crowd)))
        started = time.monotonic()
        for first in range(0, clients, _CONNECTING):
            batch = crowd[first : first + _CONNECTING]
            await asyncio.gather(*(KV(each).put("hello", b"") for each in batch))
        connected = time.monotonic()
        latencies = await asyncio.gather(
            *(_use(KV(each), str(n), connected + seconds) for n, each in enumerate(crowd))
        )
        elapsed = time.monotonic() - connected
        on_leader = sum(each.member == leader.peer for each in crowd)
        growth = (peak_memory(leader.process.pid) - memory) / clients
        elections = ((await cluster.leader()).leader_term or 0) - term
    calls = [latency for own in latencies for latency in own]
    percentiles = quantiles(calls, n=100)
    return (
        f"{clients:,} clients connected to a `{storage}` group, {_CONNECTING} at a time, "
        f"in {connected - started:.1f} s. They then made {len(calls) / elapsed:,.0f} calls/s "
        f"(p50 {percentiles[49] * 1000:.0f} ms, p99 {percentiles[98] * 1000:.0f} ms), at least "
        f"{min(map(len, latencies))} each, and none failed. Connected to the leader: {on_leader:,}. "
        f"Its peak memory grew by {growth / 1024:.0f} KiB per client. Elections: {elections}."
    )


async def _use(store: KV, key: str, until: float) -> list[float]:
    """Write a key and read it back until a monotonic time, and return the seconds of each call."""
    latencies: list[float] = []
    while (started := time.monotonic()) < until or not latencies:
        revision = await store.put(key, b"value")
        written = time.monotonic()
        item = await store.get(key)
        assert item is not None
        assert item.revision == revision
        latencies += (written - started, time.monotonic() - written)
    return latencies
