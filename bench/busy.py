"""The writes of an application that keeps its event loop busy, against those on an idle loop.

The application is a process of its own, with Python's default switch interval. It is one of three members,
or has a `Client` at the leader of three `mosaik node` processes. It makes one write at a time. While it is
busy, a handler computes for 1 ms in every iteration of its loop.
"""

import asyncio
import logging
import sys
import tempfile
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from statistics import median
from typing import Any, Final

import msgspec

from bench.processes import run_client
from bench.report import ROOT, table
from mosaik import Client, Machine, Network, command
from mosaik._util.loops import new_event_loop
from mosaik.client.operator import Operator
from mosaik.testing import Cluster

__all__ = ["Tally", "run"]

_HANDLER_SECONDS: Final = 0.001
#: The seconds of each of a turn's three phases: only writes, only handlers, and both.
_PHASE: Final = 0.4
_PLACES: Final = {
    "leader": "embedded, on the leader",
    "follower": "embedded, on a follower",
    "client": "`mosaik node` and a `Client`",
}
_LOOPS: Final = {"asyncio": asyncio.new_event_loop, "uvloop": new_event_loop}

type _Write = Callable[[], Awaitable[object]]


class Tally(Machine, name="tally"):
    """The machine of the benchmark."""

    counts: dict[str, int] = {}

    @command
    def add(self, key: str) -> int:
        self.counts[key] = self.counts.get(key, 0) + 1
        return self.counts[key]


class _Result(msgspec.Struct):
    """The seconds of each write, and for each turn the share of handlers that the writes displaced."""

    idle: list[float] = []
    busy: list[float] = []
    losses: list[float] = []


async def run(storage: str, *, runs: int) -> str:
    """Measure each place on each event loop in ``runs`` turns, and return a table."""
    lines = [
        [
            f"application, on {storage}",
            "loop",
            "idle: median ms",
            "busy: median ms",
            "busy / idle",
            "busy: p99 ms",
            "handlers lost",
        ]
    ]
    for place, title in _PLACES.items():
        for loop in _LOOPS:
            result = await run_client(_Result, __name__, place, loop, storage, str(runs))
            idle, busy = 1000 * median(result.idle), 1000 * median(result.busy)
            p99 = 1000 * sorted(result.busy)[len(result.busy) * 99 // 100]
            times = f"{idle:.2f}", f"{busy:.2f}", f"{busy / idle:.1f}", f"{p99:.1f}"
            lines.append([title, loop, *times, f"{median(result.losses):.0%}"])
    return table(lines, labels=2)


async def _handle(until: float) -> float:
    """Run handlers, and return their number per second."""
    count, started_at = 0, time.monotonic()
    while time.monotonic() < until:
        done_at = time.thread_time() + _HANDLER_SECONDS
        while time.thread_time() < done_at:
            sum(range(400))
        count += 1
        await asyncio.sleep(0)
    return count / (time.monotonic() - started_at)


async def _time_writes(write: _Write, until: float) -> list[float]:
    seconds: list[float] = []
    while (started_at := time.monotonic()) < until:
        await write()
        seconds.append(time.monotonic() - started_at)
    return seconds


@asynccontextmanager
async def _embedded(cluster: Cluster, storage: str, *, leads: bool) -> AsyncGenerator[_Write]:
    async with Network(
        cluster.network,
        data_dir=cluster.directory / "application",
        listen="127.0.0.1:0",
        bootstrap=cluster.addresses,
    ) as network:
        builder = network.groups().with_key(cluster.key).with_consensus_config(cluster.consensus)
        async with builder.with_state_machine(Tally()).with_log_storage(storage).join() as group:
            await group.execute(Tally.add("first"), timeout=30)
            if group.is_leader and not leads:
                await group.transfer_leadership()
            elif leads and not group.is_leader:
                async with Operator(
                    cluster.network, bootstrap=cluster.addresses, key=cluster.key
                ) as operator:
                    await operator.transfer_leadership(network.peer)
            await group.execute(Tally.add("second"), timeout=30)
            yield lambda: group.execute(Tally.add("key"), timeout=30)
            assert group.is_leader == leads, "there was an election"


@asynccontextmanager
async def _connected(cluster: Cluster) -> AsyncGenerator[_Write]:
    bootstrap = [(await cluster.leader()).address]
    client: Client[Any, Any, Any]
    async with Client(
        cluster.network, bootstrap=bootstrap, key=cluster.key, machine=Tally(), timeout=30
    ) as client:
        yield lambda: client.execute(Tally.add("key"))


async def _measure(directory: Path, place: str, storage: str, runs: int) -> _Result:
    result = _Result()
    cluster = Cluster(
        directory,
        nodes=3 if place == "client" else 2,
        storage=storage,
        consensus={"bootstrap_expect": 3, "bootstrap_delay": 0.2},
        machine="bench.busy:Tally",
        path=[ROOT],
    )
    if place == "client":
        application = _connected(cluster)
    else:
        application = _embedded(cluster, storage, leads=place == "leader")
    async with cluster, application as write:
        # Not `in_turns`: the loop counts as busy only after a while, so a phase depends on the one before.
        for _ in range(runs):
            result.idle += await _time_writes(write, time.monotonic() + _PHASE)
            alone = await _handle(time.monotonic() + _PHASE)
            until = time.monotonic() + _PHASE
            beside, seconds = await asyncio.gather(_handle(until), _time_writes(write, until))
            result.busy += seconds
            result.losses.append(1 - beside / alone)
    return result


def _main(place: str, loop: str, storage: str, runs: str) -> None:
    logging.getLogger("mosaik").setLevel(logging.ERROR)
    with (
        tempfile.TemporaryDirectory(prefix="mosaik-bench-") as directory,
        asyncio.Runner(loop_factory=_LOOPS[loop]) as runner,
    ):
        result = runner.run(_measure(Path(directory), place, storage, int(runs)))
    print(msgspec.json.encode(result).decode())


if __name__ == "__main__":
    _main(*sys.argv[1:])
