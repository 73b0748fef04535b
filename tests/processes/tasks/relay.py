"""A machine that always has a long task of each kind. Each calls a server first, so any rerun shows."""

import asyncio
import time
from typing import Any, Final

from mosaik import Machine, TaskRun, command, task
from mosaik.machines import Command, Task
from tests.campaigns.workloads.tasks.machine import post


@task
async def on_loop(run: TaskRun, port: int, seconds: float) -> Command[None]:
    await asyncio.to_thread(post, port, f"loop/{run.id}")
    await asyncio.sleep(seconds)
    return Relay.begin("loop", port, seconds)


@task
def on_thread(run: TaskRun, port: int, seconds: float) -> Command[None]:
    post(port, f"thread/{run.id}")
    time.sleep(seconds)
    return Relay.begin("thread", port, seconds)


@task(process=True)
def in_process(run: TaskRun, port: int, seconds: float) -> Command[None]:
    post(port, f"process/{run.id}")
    time.sleep(seconds)
    return Relay.begin("process", port, seconds)


KINDS: Final[dict[str, Task[[int, float], Any]]] = {
    "loop": on_loop,
    "thread": on_thread,
    "process": in_process,
}


class Relay(Machine, name="relay", tasks=[*KINDS.values()]):
    @command
    def begin(self, kind: str, port: int, seconds: float) -> None:
        KINDS[kind].enqueue(port, seconds)
