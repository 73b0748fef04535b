"""The machine of the measured members."""

import asyncio
from typing import Any, Final

from bench.tasks.starts import report_start
from mosaik import Machine, TaskRun, command, task
from mosaik.machines import Task


@task
async def on_loop(run: TaskRun, port: int) -> None:
    report_start(port)


@task
def on_thread(run: TaskRun, port: int) -> None:
    report_start(port)


@task
async def until_killed(run: TaskRun, port: int) -> None:
    report_start(port)
    if run.attempt == 1:
        await asyncio.Event().wait()


@task(concurrency=1000)
async def many_at_once(run: TaskRun, port: int) -> None:
    report_start(port)


#: The measured tasks, by the titles of their rows.
KINDS: Final[dict[str, Task[[int], Any]]] = {
    "`async def`": on_loop,
    "plain function": on_thread,
    "`async def`, `concurrency=1000`": many_at_once,
}


class Jobs(Machine, name="jobs", tasks=[*KINDS.values(), until_killed]):
    """A machine that has nothing but tasks."""

    @command
    def add(self, port: int, kind: str) -> None:
        KINDS[kind].enqueue(port)

    @command
    def add_endless(self, port: int) -> None:
        until_killed.enqueue(port)
