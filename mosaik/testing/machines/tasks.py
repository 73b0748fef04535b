"""How a test administers the tasks of a `MachineHarness`, and what the harness gives to a task."""

import builtins
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from mosaik.errors import CodecError
from mosaik.machines.machine.evaluation.runner import Runner
from mosaik.machines.machine.replication.applied_tasks import AppliedTasks
from mosaik.machines.machine.tasks.commands import CancelTasks, RetryTasks
from mosaik.machines.machine.tasks.store import TaskState, TaskStore
from mosaik.protocol.operators.arguments import (
    check_cancel,
    check_filter,
    check_function,
    check_retry,
)
from mosaik.protocol.reports.purge import PurgeReport
from mosaik.protocol.reports.tasks import TaskFilter


class HarnessTask(NamedTuple):
    """A task that `HarnessTasks.list` returns.

    Attributes:
        name: The task's name.
        arguments: The task's arguments by name. The mapping is empty if the machine lacks the task, or
            cannot read them.
        id: See `mosaik.TaskRun`.
        delay: The seconds until the task is due, or 0.
        key: See `Task.using`.
        queue: See `Task.using`.
        failures: The number of runs that have failed.
        error: The class and the text of the last error, or an empty string.
        state: See `mosaik.groups.TaskReport`.
    """

    name: str
    arguments: dict[str, Any]
    id: str
    delay: float
    key: str | None
    queue: str | None
    failures: int
    error: str
    state: str


class HarnessTasks:
    """The tasks of the machine under test. `MachineHarness.tasks` returns it.

    The methods have the arguments, results and errors of `mosaik.groups.Tasks`, but are not awaited.
    """

    def __init__(
        self, runner: Callable[[], Runner], clock: Callable[[], int], execute: Callable[[Any], Any]
    ) -> None:
        self._runner = runner
        self._clock = clock
        self._execute = execute

    def list(
        self,
        *,
        id: str | None = None,
        function: str | None = None,
        state: str | None = None,
        key: str | None = None,
    ) -> builtins.list[HarnessTask]:
        """Return all pending and failed tasks that match, with the next run of each periodic one."""
        wanted = check_filter(TaskFilter(function, state, key, id))
        return [self._describe(task) for task in self._matching(wanted)]

    def cancel(
        self, *, id: str | None = None, function: str | None = None, state: str | None = None
    ) -> int:
        """Remove the tasks that match, and return their number."""
        ids = self._select(check_cancel(TaskFilter(function, state, id=id)))
        return sum(self._execute(CancelTasks([each])) for each in ids)

    def retry(
        self, *, id: str | None = None, function: str | None = None, state: str | None = None
    ) -> int:
        """Let `MachineHarness.run_tasks` run the failed tasks that match again. Return their number."""
        ids = self._select(check_retry(TaskFilter(function, state, id=id)))
        return sum(self._execute(RetryTasks([each])) for each in ids)

    def pause(self, function: str) -> bool:
        """Make `MachineHarness.run_tasks` skip a function's tasks. Return False if it was paused already."""
        return self._set_paused(function, is_paused=True)

    def resume(self, function: str) -> bool:
        """End the pause of a function. Return False if it was not paused."""
        return self._set_paused(function, is_paused=False)

    def _set_paused(self, function: str, *, is_paused: bool) -> bool:
        commands = self._applied().pause(check_function(function), is_paused=is_paused)
        return bool(sum(map(self._execute, commands)))

    def _applied(self) -> AppliedTasks:
        return AppliedTasks(self._runner(), self._clock(), is_safe_mode=False)

    def _matching(self, wanted: TaskFilter) -> builtins.list[TaskState]:
        return [*self._applied().matching(TaskStore(self._runner().rows), wanted)]

    def _select(self, wanted: TaskFilter) -> builtins.list[str]:
        ids = [task.id for task in self._matching(wanted)]
        if wanted.function is not None and not ids:
            self._applied().require_declared(wanted.function)
        return ids

    def _describe(self, task: TaskState) -> HarnessTask:
        runner = self._runner()
        arguments: dict[str, Any] = {}
        if task.name in runner.definition.tasks:
            with suppress(CodecError):
                call = runner.read_command(TaskStore(runner.rows).call_of(task))
                arguments = msgspec.structs.asdict(call)
        return HarnessTask(
            name=task.name,
            arguments=arguments,
            id=task.id,
            delay=max(0, task.own_due_ms - self._clock()) / 1000,
            key=task.key,
            queue=task.queue,
            failures=task.failures,
            error=task.error,
            state=self._applied().state_of(task),
        )


class HarnessGroup:
    """The stand-in for `TaskRun.group` that a task gets in a `MachineHarness`.

    It passes commands and queries to the harness, and ignores their options.
    """

    node_name = "harness"

    def __init__(self, execute: Callable[[Any], Any], query: Callable[[Any], Any]) -> None:
        self._execute = execute
        self._query = query

    async def execute(self, command: Any, **_: object) -> Any:
        return self._execute(command)

    async def query(self, query: Any, consistency: object = None, **_: object) -> Any:
        return self._query(query)

    async def purge(self, *, backups: bool = False) -> PurgeReport:
        """Return a report that says that deleted data was erased. The harness has nothing to erase."""
        return PurgeReport(
            index=0,
            is_complete=True,
            obstacles=(),
            members=(),
            outstanding=(),
            unlisted=0,
            remains=(),
            has_quorum=True,
            pauses_commands=False,
        )
