"""Tells a cluster that is slow from one that is stuck.

On a busy machine, any step of the demo can take minutes, so no step has a deadline. The demo fails only
when no command is acknowledged and no node has work to do.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

from mosaik._util.loops import run_together
from mosaik.errors import MosaikError
from mosaik.testing.processes.cluster import Cluster

T = TypeVar("T")

#: Seconds without progress after which the demo fails. They cover several elections.
MAX_IDLE: Final = 20
#: CPU seconds per second. A node that only sends heartbeats uses less.
_IDLE_CPU: Final = 0.025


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
    except OSError:  # The process, or one of its threads, has just ended.
        return Activity()
    return Activity((int(user) + int(system)) / os.sysconf("SC_CLK_TCK"), bool(states & {"R", "D"}))


class Watchdog:
    """Reports the demo's steps, and ends a run that has stalled."""

    def __init__(self, cluster: Cluster, say: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._say = say
        self._step = ""
        self._waited = 0  # seconds since the last step or acknowledgement
        self._idle = 0  # the last of those seconds, in which no node worked either
        self._cpu_seconds: dict[int, float] = {}

    def report(self, step: str) -> None:
        """Show a step to the user."""
        self._step = step
        self._say(step)
        self.on_progress()

    def on_progress(self) -> None:
        self._waited = self._idle = 0

    async def wait_for(self, work: Awaitable[T]) -> T:
        """Return the result of `work`. If the nodes stall, cancel it and raise `DemoStalled`."""
        results: list[T] = []

        async def finish() -> None:
            results.append(await work)

        await run_together([finish(), self._watch()], until=asyncio.FIRST_COMPLETED)
        return results[0]

    async def _watch(self) -> None:
        while self._idle < MAX_IDLE:
            if self._waited and self._waited % MAX_IDLE == 0:
                self._say(f"still waiting after {self._waited} s, because the nodes are busy")
            await asyncio.sleep(1)
            self._waited += 1
            self._idle = 0 if self._nodes_are_working() else self._idle + 1
        running = ", ".join(node.name for node in self._cluster if node.is_running)
        raise DemoStalled(
            f"no node has made progress for {MAX_IDLE} s (last step: {self._step}; running: "
            f"{running}); see the nodes' logs in {self._cluster.directory}"
        )

    def _nodes_are_working(self) -> bool:
        pids = [node.process.pid for node in self._cluster if node.is_running]
        now = {pid: activity_of(pid) for pid in pids}
        before = self._cpu_seconds
        self._cpu_seconds = {pid: activity.cpu_seconds for pid, activity in now.items()}
        return any(
            activity.is_busy or activity.cpu_seconds - before.get(pid, 0.0) > _IDLE_CPU
            for pid, activity in now.items()
        )
