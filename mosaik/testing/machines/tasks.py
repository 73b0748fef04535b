"""What `MachineHarness` shows of a task, and what it gives to one."""

from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from mosaik.machines.machine.evaluation.runner import Runner
from mosaik.machines.machine.tasks.store import TaskState, TaskStore


class HarnessTask(NamedTuple):
    """A task that `MachineHarness.tasks` lists.

    Attributes:
        name: The task's name.
        arguments: Its arguments by name. It is empty if the machine lacks the task.
        id: See `mosaik.TaskRun`.
        delay: The seconds until it is due, or 0.
        key: See `Task.using`.
        queue: See `Task.using`.
        failures: The number of runs that have failed.
        error: The class and the text of the last error, or an empty string.
    """

    name: str
    arguments: dict[str, Any]
    id: str
    delay: float
    key: str | None
    queue: str | None
    failures: int
    error: str


def describe_task(runner: Runner, task: TaskState, now_ms: int) -> HarnessTask:
    """Return an applied task with its decoded arguments."""
    arguments: dict[str, Any] = {}
    if task.name in runner.definition.tasks:
        call = runner.read_command(TaskStore(runner.rows).call_of(task))
        arguments = msgspec.structs.asdict(call)
    delay = max(0, task.due_ms - now_ms) / 1000
    return HarnessTask(
        task.name, arguments, task.id, delay, task.key, task.queue, task.failures, task.error
    )


class HarnessGroup:
    """Takes the place of `TaskRun.group`. It ignores the options of a call."""

    node_name = "harness"

    def __init__(self, execute: Callable[[Any], Any], query: Callable[[Any], Any]) -> None:
        self._execute = execute
        self._query = query

    async def execute(self, command: Any, **_: object) -> Any:
        return self._execute(command)

    async def query(self, query: Any, consistency: object = None) -> Any:
        return self._query(query)
