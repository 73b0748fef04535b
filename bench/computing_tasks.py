"""The latency of writes beside tasks that compute, on threads and in one child process."""

import asyncio
import time
from pathlib import Path
from statistics import median
from typing import Any, Final

from bench.report import table
from mosaik import Client, Machine, Operator, TaskRun, command, task
from mosaik.machines import Command
from mosaik.testing import Cluster

_TASKS: Final = 20
_IDLE_WRITES: Final = 100
# All times are in seconds.
_CPU_PER_TASK: Final = 0.3
_PAUSE: Final = 0.02
_TIMEOUT: Final = 120.0


def _compute(run: TaskRun) -> Command[None]:
    end = time.thread_time() + _CPU_PER_TASK
    while time.thread_time() < end:
        sum(each * each for each in range(20_000))
    return Reports.rendered()


on_thread: Final = task(name="on_thread")(_compute)
in_process: Final = task(name="in_process", process=True, concurrency=1)(_compute)


class Reports(Machine, name="reports", tasks=[on_thread, in_process]):
    """A machine whose write returns the number of unfinished tasks."""

    pending: int = 0
    views: int = 0

    @command
    def publish(self, *, process: bool) -> None:
        self.pending = _TASKS
        for _ in range(_TASKS):
            (in_process if process else on_thread).enqueue()

    @command
    def rendered(self) -> None:
        self.pending -= 1

    @command
    def view(self) -> int:
        self.views += 1
        return self.pending


async def _write(client: Client[Any, Any, Any], least: int) -> list[float]:
    """Write until no task is left, and return the milliseconds of each write."""
    durations: list[float] = []
    pending = 0
    async with asyncio.timeout(_TIMEOUT):
        while pending or len(durations) < least:
            await asyncio.sleep(_PAUSE)
            began = time.perf_counter()
            pending = (await client.execute(Reports.view())).result
            durations.append(1000 * (time.perf_counter() - began))
    return durations


async def _term(cluster: Cluster) -> int:
    leader = await cluster.leader()
    async with Operator(cluster.network, bootstrap=[leader.address], key=cluster.key) as operator:
        return (await operator.status()).term


async def run(directory: Path, storage: str) -> str:
    """Measure three members with default settings."""
    lines = [
        [
            f"{_TASKS} computing tasks",
            "Idle write (ms)",
            "Median beside them (ms)",
            "Ratio",
            "Longest (ms)",
            "Elections",
        ]
    ]
    async with Cluster(directory, storage=storage, machine=f"{__name__}:Reports") as cluster:
        await cluster.wait_online()
        async with cluster.client(machine=Reports(), timeout=_TIMEOUT) as client:
            for title, process in (("`process=True`, one child", True), ("On threads", False)):
                idle = median(await _write(client, _IDLE_WRITES))
                term = await _term(cluster)
                await client.execute(Reports.publish(process=process))
                busy = await _write(client, 1)
                lines.append(
                    [
                        title,
                        f"{idle:.1f}",
                        f"{median(busy):,.1f}",
                        f"{median(busy) / idle:.1f}",
                        f"{max(busy):,.0f}",
                        str(await _term(cluster) - term),
                    ]
                )
    return table(lines, labels=1)
