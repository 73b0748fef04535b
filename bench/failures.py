"""The throughput of three processes with 100,000 keys, while a command fails every two seconds.

This process is the client. The run raises `AssertionError` if another request fails, if a failed command
leaves a trace, or if the replicas differ: after the load, after a graceful restart of each node under
load, and after all are killed.
"""

from __future__ import annotations

import asyncio
import tempfile
import time
from pathlib import Path
from typing import Any, Final
from zlib import crc32

from mosaik import Client, CommandFailed, Consistency, Machine, command, query
from mosaik.testing import Cluster

__all__ = ["Accounts", "run"]

KEYS: Final = 100_000
OUTSTANDING: Final = 256
FAILURE_INTERVAL: Final = 2.0
_PART: Final = 5_000


class Accounts(Machine, name="accounts"):
    """Balances, and a command that changes one before it raises."""

    balances: dict[str, int] = {}

    @command
    def open(self, first: int, count: int) -> None:
        self.balances.update((f"account-{number}", 0) for number in range(first, first + count))

    @command
    def deposit(self, number: int) -> None:
        self.balances[f"account-{number}"] += 1

    @command
    def transfer(self, number: int, to: str) -> None:
        self.balances[f"account-{number}"] -= 1_000_000
        self.balances[to] += 1_000_000

    @query
    def balance(self, number: int) -> int:
        return self.balances[f"account-{number}"]

    @query
    def summary(self) -> str:
        return f"{sum(self.balances.values())} {crc32(repr(self.balances).encode())}"


class _Load:
    def __init__(self, client: Client[Any, Any, Any]) -> None:
        self.client = client
        self.deposits = self.failures = 0
        self.slowest = 0.0

    async def during(self, work: Any, *, failing: bool) -> tuple[float, int, float]:
        """Run until ``work`` is done. Return the rate, the failed commands and the longest latency."""
        done, started = asyncio.ensure_future(work), time.perf_counter()
        before, self.failures, self.slowest = self.deposits, 0, 0.0
        others = [self._read(done), *([self._fail(done)] if failing else [])]
        await asyncio.gather(done, *others, *(self._deposit(done) for _ in range(OUTSTANDING)))
        rate = (self.deposits - before) / (time.perf_counter() - started)
        return rate, self.failures, self.slowest

    async def _deposit(self, done: asyncio.Future[Any]) -> None:
        while not done.done():
            self.deposits, started = self.deposits + 1, time.perf_counter()
            await self.client.execute(Accounts.deposit(self.deposits % KEYS))
            self.slowest = max(self.slowest, time.perf_counter() - started)

    async def _read(self, done: asyncio.Future[Any]) -> None:
        while not done.done():
            for consistency in (Consistency.WEAK, Consistency.STRONG):
                balance = await self.client.query(Accounts.balance(0), consistency)
                assert balance >= 0, "a query saw the changes of a failed command"
            await asyncio.wait([done], timeout=0.01)

    async def _fail(self, done: asyncio.Future[Any]) -> None:
        while not done.done():
            started = time.perf_counter()
            try:
                await self.client.execute(Accounts.transfer(0, "nobody"))
            except CommandFailed:
                self.failures += 1
            else:
                raise AssertionError("the failing command succeeded")
            await asyncio.wait([done], timeout=started + FAILURE_INTERVAL - time.perf_counter())


async def _require_agreement(cluster: Cluster, deposits: int) -> None:
    await cluster.wait_online()
    summaries = {await node.query(Accounts.summary()) for node in cluster}
    assert len(summaries) == 1, f"the replicas differ: {summaries}"
    assert summaries.pop().split()[0] == str(deposits), "the sum differs from the deposits"


async def _restart_each(cluster: Cluster) -> None:
    for node in cluster:
        await node.stop()
        await asyncio.sleep(FAILURE_INTERVAL)
        await node.start()
        await node.wait_online()


async def run(storage: str, seconds: float) -> str:
    """Measure each phase for about this many seconds, and return a table."""
    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as directory:
        root = Path(__file__).parents[1]
        cluster = Cluster(directory, storage=storage, machine=f"{__name__}:Accounts", path=[root])
        async with cluster, cluster.client() as client:
            for first in range(0, KEYS, _PART):
                await client.execute(Accounts.open(first, _PART))
            load = _Load(client)
            rows = {
                "No failures": await load.during(asyncio.sleep(seconds), failing=False),
                "A failure every 2 s": await load.during(asyncio.sleep(seconds), failing=True),
            }
            await _require_agreement(cluster, load.deposits)
            rows["Also a restart of each node"] = await load.during(
                _restart_each(cluster), failing=True
            )
            await _require_agreement(cluster, load.deposits)
            await cluster.kill()
            await cluster.start()
            await _require_agreement(cluster, load.deposits)
    base = rows["No failures"][0]
    lines = [
        f"| {name} | {rate:,.0f} | {rate / base:.2f} | {failures} | {slowest * 1000:,.0f} |"
        for name, (rate, failures, slowest) in rows.items()
    ]
    titles = "| Load | Commands/s | Ratio | Failed commands | Longest latency (ms) |"
    return "\n".join([titles, "|---|---:|---:|---:|---:|", *lines])
