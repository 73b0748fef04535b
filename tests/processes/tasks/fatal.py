"""A machine with a task that kills its process, and harmless ones that are running whenever it can."""

import asyncio
import os
from typing import Final

from mosaik import Machine, TaskRun, command, query, task
from mosaik.machines.machine.tasks.store import SUSPECT_RUNS
from mosaik.state_machine.protocol.calls import Command

EXIT_STATUS: Final = 42


@task
def fatal(run: TaskRun) -> None:
    os._exit(EXIT_STATUS)


@task(attempts=1)
async def harmless(run: TaskRun, name: str, lost_runs: int) -> Command[None]:
    # Even the last run takes long enough to die, if the fatal task is started beside it.
    await asyncio.sleep(0.2 if run.attempt > lost_runs else 20)
    return Neighbours.record(name)


class Neighbours(Machine, name="neighbours", tasks=[fatal, harmless]):
    """It records the harmless tasks that have finished."""

    names: list[str] = []

    @command
    def begin(self) -> str:
        harmless.enqueue("before", SUSPECT_RUNS)
        id = fatal.using(queue="queue").enqueue()
        harmless.enqueue("after", SUSPECT_RUNS)
        harmless.using(queue="queue").enqueue("queued", 0)
        return id

    @command
    def add(self, name: str) -> None:
        harmless.enqueue(name, 0)

    @command
    def record(self, name: str) -> None:
        self.names.append(name)

    @query
    def finished(self) -> list[str]:
        return sorted(self.names)
