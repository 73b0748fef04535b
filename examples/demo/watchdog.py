"""Tells a cluster that is slow from one that is stuck.

On a busy machine, any step of the demo can take minutes, so no step has a deadline. The demo fails only
when no command is acknowledged and no node has work to do. Only Linux shows the latter, so elsewhere
a step has `MAX_IDLE` seconds.
"""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final, NamedTuple

from mosaik._system.prctl import IS_LINUX
from mosaik._util.loops import run_together
from mosaik.errors import MosaikError
from mosaik.testing.processes.cluster import Cluster
from mosaik.testing.processes.node import ClusterNode

#: Seconds without progress after which the demo fails. They cover several elections, and where the nodes'
#: work cannot be seen, also a slow start.
MAX_IDLE: Final = 20 if IS_LINUX else 120
#: CPU seconds per second. A node that only sends heartbeats uses less.
_IDLE_CPU: Final = 0.025
#: The unit of the times in /proc, which is part of Linux's ABI.
_TICKS_PER_SECOND: Final = 100


class DemoStalled(MosaikError):
    """The group has stopped making progress."""


class Activity(NamedTuple):
    """The CPU time that a process has used, and whether it waits for a CPU or for the disk."""

    cpu_seconds: float = 0.0
    is_busy: bool = False


def activity_of(pid: int) -> Activity:
    """Read a process's activity from the fields that proc_pid_stat(5) describes."""

    def fields(path: Path) -> list[str]:
        return path.read_text().rpartition(")")[2].split()

    process = Path("/proc", str(pid))
    try:
        user, system = fields(process / "stat")[11:13]
        states = {fields(thread)[0] for thread in process.glob("task/*/stat")}
    except OSError:  # The process, or one of its threads, has just ended. Or there is no /proc.
        return Activity()
    return Activity((int(user) + int(system)) / _TICKS_PER_SECOND, bool(states & {"R", "D"}))


class Watchdog:
    """Reports the demo's steps, and ends a wait that has stalled."""

    def __init__(self, cluster: Cluster, say: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._say = say
        self._step = ""
        self._acknowledged = 0

    def report(self, step: str) -> None:
        """Show a step to the user."""
        self._step = step
        self._say(step)

    def on_acknowledged(self) -> None:
        self._acknowledged += 1

    async def wait_for[T](self, work: Awaitable[T], node: ClusterNode | None = None) -> T:
        """Return the result of `work`. If the nodes stall, cancel it and raise `DemoStalled`.

        With `node`, only that node's work counts as progress, because the others can go on without it.
        """
        results: list[T] = []

        async def finish() -> None:
            results.append(await work)

        await run_together([finish(), self._watch(node)], until=asyncio.FIRST_COMPLETED)
        return results[0]

    async def _watch(self, only: ClusterNode | None) -> None:
        nodes = [only] if only else list(self._cluster)
        names = ", ".join(node.name for node in nodes)
        waited = idle = 0
        while idle < MAX_IDLE:
            if waited and waited % MAX_IDLE == 0:
                self._say(f"still waiting for {names} after {waited} s")
            acknowledged = self._acknowledged
            idle = 0 if await _are_working(nodes) else idle + 1
            waited += 1
            if only is None and self._acknowledged > acknowledged:
                waited = idle = 0
        raise DemoStalled(
            f"{names} made no progress for {MAX_IDLE} s (last step: {self._step}); see the nodes' "
            f"logs in {self._cluster.directory}"
        )


async def _are_working(nodes: list[ClusterNode]) -> bool:
    """Wait a second, and return True if any of the nodes had work in it."""
    before = {node.process.pid: activity_of(node.process.pid) for node in nodes if node.is_running}
    await asyncio.sleep(1)
    return any(
        earlier.is_busy or activity_of(pid).cpu_seconds - earlier.cpu_seconds > _IDLE_CPU
        for pid, earlier in before.items()
    )
