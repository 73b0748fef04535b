"""Measures three node processes that share up to a thousand groups, all in one durable store each.

The timeouts are the defaults, and each process may open 1,024 files. Writes are submitted on the
leader of each group, once with the same total outstanding as for one group, and once with more.
"""

import asyncio
import json
import math
import sys
import tempfile
import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, Final

import msgspec

from bench.processes import resident_mib
from bench.report import Report, table

__all__ = ["Results", "run"]

_BUSY_GROUPS: Final = 100
#: The commands outstanding in total, and in each group when all are saturated.
_OUTSTANDING: Final = 1000
_SATURATING: Final = 256
#: Seconds for elections and promotions to end, and for idle groups to become quiescent.
_SETTLE: Final = 6.0
#: Seconds for which the leaders may spread, and the multiple of an equal share that counts as spread.
_SPREAD_TIMEOUT: Final = 60.0
_SPREAD_SHARE: Final = 1.3
#: Seconds within which every command must be answered.
_COMMAND_TIMEOUT: Final = 600.0


class Start(msgspec.Struct, frozen=True):
    """The cost of bringing new groups online. All but the seconds are means over the nodes."""

    groups: int
    seconds: float
    cpu_seconds: float
    resident_mib: float
    descriptors: float
    threads: float


class Spread(msgspec.Struct, frozen=True):
    """The most groups that one node led once they had stopped moving, or after a minute.

    ``seconds`` is the time until no node led more than 1.3 times its share, or None if one still did.
    """

    most_led: int
    seconds: float | None


class Service(msgspec.Struct, frozen=True):
    """The behaviour of running groups.

    Attributes:
        idle_cpu: The share of one core that a node uses while all groups are idle.
        busy_groups: The number of groups that were written to.
        puts_per_second: Their total throughput, with 1,000 commands outstanding in total.
        saturated_puts_per_second: The same with 256 outstanding in each.
        failed_over: The number of groups that the killed node led.
        failover_seconds: The time from the kill until every group had a leader again.
        spread: The leaders after all groups came online.
        spread_after_return: The leaders after the killed node was started again.
    """

    groups: int
    idle_cpu: float
    busy_groups: int
    puts_per_second: float
    saturated_puts_per_second: float
    failed_over: int
    failover_seconds: float
    spread: Spread
    spread_after_return: Spread


class Results(msgspec.Struct, frozen=True):
    """All measurements."""

    starts: list[Start]
    one: Service
    many: Service


class _Process:
    """A running `many_groups_node`."""

    child: asyncio.subprocess.Process

    def __init__(self, directory: str, storage: str) -> None:
        self._command = sys.executable, "-m", "bench.many_groups_node", directory, storage
        self.peer = self.address = ""

    async def start(self, others: Sequence[_Process]) -> None:
        self.child = await asyncio.create_subprocess_exec(
            *self._command,
            *(node.address for node in others),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
        )
        try:
            self.peer, self.address = await self.read()
        except BaseException:
            await self.kill()
            raise

    async def read(self) -> Any:
        assert self.child.stdout is not None
        line = await asyncio.wait_for(self.child.stdout.readline(), _COMMAND_TIMEOUT)
        if not line:
            raise RuntimeError("a node of the benchmark has exited; see its error output")
        return json.loads(line)

    async def call(self, *command: object) -> Any:
        assert self.child.stdin is not None
        self.child.stdin.write(json.dumps(command).encode() + b"\n")
        return await self.read()

    async def kill(self) -> None:
        if self.child.returncode is None:
            self.child.kill()
            await self.child.wait()


@asynccontextmanager
async def _nodes(storage: str) -> AsyncGenerator[list[_Process]]:
    nodes: list[_Process] = []
    async with AsyncExitStack() as stack:
        for _ in range(3):
            directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="mosaik-bench-"))
            node = _Process(directory, storage)
            await node.start(nodes)
            stack.push_async_callback(node.kill)
            nodes.append(node)
        yield nodes


async def _all(nodes: Sequence[_Process], *command: object) -> list[Any]:
    return await asyncio.gather(*(node.call(*command) for node in nodes))


async def _start(nodes: list[_Process], groups: int) -> Start:
    before, began = sum(await _all(nodes, "cpu")), time.perf_counter()
    await _all(nodes, "join", groups)
    seconds = time.perf_counter() - began
    cpu, descriptors, threads = map(sum, zip(*await _all(nodes, "usage"), strict=True))
    memory = sum(resident_mib(node.child.pid) for node in nodes)
    return Start(groups, seconds, (cpu - before) / 3, memory / 3, descriptors / 3, threads / 3)


async def _spread(nodes: list[_Process], groups: int, began: float) -> Spread:
    """Watch the leaders until they are spread and have stopped moving, or a minute after ``began``."""
    allowed = math.ceil(_SPREAD_SHARE * groups / len(nodes))
    led: list[int] = []
    seconds, moved_at = None, began
    while True:
        before, led, now = led, await _all(nodes, "led"), time.perf_counter()
        if led != before:
            moved_at = now
        is_spread = max(led) <= allowed and sum(led) >= 0.95 * groups  # A few may be moving.
        seconds = (seconds or now - began) if is_spread else None
        if now > began + _SPREAD_TIMEOUT or (is_spread and now > moved_at + _SETTLE):
            return Spread(max(led), seconds)
        await asyncio.sleep(0.5)


async def _service(nodes: list[_Process], groups: int, seconds: float, idle: float) -> Service:
    spread = await _spread(nodes, groups, time.perf_counter())
    await asyncio.sleep(_SETTLE)
    before = sum(await _all(nodes, "cpu"))
    await asyncio.sleep(idle)
    idle_cpu = (sum(await _all(nodes, "cpu")) - before) / 3 / idle
    busy = min(groups, _BUSY_GROUPS)
    puts = sum(await _all(nodes, "load", busy, _OUTSTANDING // busy, seconds))
    saturated = sum(await _all(nodes, "load", busy, _SATURATING, 2 * seconds))
    await asyncio.sleep(_SETTLE)
    led = await _all(nodes, "led")
    victim = nodes[led.index(max(led))]
    began = time.perf_counter()
    await victim.kill()
    survivors = [node for node in nodes if node is not victim]
    await _all(survivors, "replace", victim.peer)
    failover = time.perf_counter() - began
    await victim.start(survivors)
    began = time.perf_counter()
    await victim.call("join", groups)
    returned = await _spread(nodes, groups, began)
    return Service(groups, idle_cpu, busy, puts, saturated, max(led), failover, spread, returned)


async def run(
    storage: str, *, seconds: float, counts: Sequence[int] = (250, 500, 1000), idle: float = 15.0
) -> Report:
    """Run the benchmark.

    Args:
        storage: The backend.
        seconds: The duration of a measurement of throughput.
        counts: The numbers of groups to start, each on new nodes. The last is compared with one group.
        idle: The duration of a measurement of idle CPU, in seconds.
    """
    starts: list[Start] = []
    services: list[Service] = []
    for groups in (1, *counts):
        async with _nodes(storage) as nodes:
            starts.append(await _start(nodes, groups))
            if groups in (1, counts[-1]):
                services.append(await _service(nodes, groups, seconds, idle))
    results = Results(starts, *services)
    return Report(_tables(storage, results), results)


def _tables(storage: str, results: Results) -> str:
    one, many = results.one, results.many
    starts = [
        ["groups", "online after, s", "CPU per node, s", "memory, MiB", "descriptors", "threads"]
    ]
    starts += (
        [
            f"{each.groups:,}",
            f"{each.seconds:.1f}",
            f"{each.cpu_seconds:.1f}",
            f"{each.resident_mib:.0f}",
            f"{each.descriptors:.0f}",
            f"{each.threads:.0f}",
        ]
        for each in results.starts
    )
    service = [
        ["", "one group", f"{many.groups:,} groups", "ratio"],
        [
            "idle CPU per node, % of a core",
            f"{100 * one.idle_cpu:.2f}",
            f"{100 * many.idle_cpu:.2f}",
            f"{many.idle_cpu / one.idle_cpu:.1f}",
        ],
        _rate_row(
            f"puts/s, {_OUTSTANDING:,} outstanding in total, over 1 and {many.busy_groups} groups",
            one.puts_per_second,
            many.puts_per_second,
        ),
        _rate_row(
            f"puts/s, {_SATURATING} outstanding in each of 1 and {many.busy_groups} groups",
            one.saturated_puts_per_second,
            many.saturated_puts_per_second,
        ),
        [
            f"seconds to replace a killed leader of 1 and {many.failed_over:,} groups",
            f"{one.failover_seconds:.2f}",
            f"{many.failover_seconds:.2f}",
            "",
        ],
    ]
    leaders = [
        [
            f"leaders of {many.groups:,} groups",
            "most on one node",
            "times its share",
            f"within {_SPREAD_SHARE} times after, s",
        ],
        _spread_row("after all are online", many.spread, many.groups),
        _spread_row("after the killed node has started", many.spread_after_return, many.groups),
    ]
    setup = (
        f"Three nodes on `{storage}`. The time to come online includes a `bootstrap_delay` of 3 s."
    )
    tables = table(starts, labels=0), table(service, labels=1), table(leaders, labels=1)
    return "\n\n".join([setup, *tables])


def _rate_row(label: str, one: float, many: float) -> list[str]:
    return [label, f"{one:,.0f}", f"{many:,.0f}", f"{many / one:.2f}"]


def _spread_row(label: str, spread: Spread, groups: int) -> list[str]:
    seconds = "not reached" if spread.seconds is None else f"{spread.seconds:.0f}"
    return [label, f"{spread.most_led:,}", f"{3 * spread.most_led / groups:.2f}", seconds]
