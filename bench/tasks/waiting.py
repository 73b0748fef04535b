"""What periodic tasks that are not due cost a command. Two groups in this process take turns."""

import time
from statistics import median
from typing import Any, Final

from bench.alternation import alternate
from bench.report import table
from mosaik import Machine, TaskRun, command, task
from mosaik.testing import MemoryGroup

_TASKS: Final = 100
_COMMANDS_PER_TURN: Final = 50


async def _job(run: TaskRun) -> None: ...


class Plain(Machine, name="waiting"):
    """A counter."""

    total: int = 0

    @command
    def add(self) -> None:
        self.total += 1


class Scheduled(Plain, tasks=[task(name=f"job_{n}", every=86400)(_job) for n in range(_TASKS)]):
    """The same with daily tasks."""


async def _microseconds(group: Any) -> float:
    began = time.process_time()
    for _ in range(_COMMANDS_PER_TURN):
        await group.execute(Plain.add())
    return (time.process_time() - began) / _COMMANDS_PER_TURN * 1e6


async def run(seconds: float) -> str:
    """Return the table."""
    turns: list[tuple[float, ...]] = []
    async with MemoryGroup(Plain) as plain, MemoryGroup(Scheduled) as scheduled:
        end = time.monotonic() + seconds
        while not turns or time.monotonic() < end:
            turns += zip(*await alternate((plain, scheduled), _microseconds, 2), strict=True)
    alone, beside = (median(each) for each in zip(*turns, strict=True))
    lines = [
        ["Periodic tasks that wait", "CPU per command (µs)", "Beside none (µs)", "Ratio"],
        [str(_TASKS), f"{beside:.0f}", f"{alone:.0f}", f"{beside / alone:.2f}"],
    ]
    return table(lines, labels=0)
