"""`Tasks`, which lists and changes the tasks of a `Machine` for `Group` and `Operator`."""

import builtins

from mosaik.replica.apply.task_reports import TaskFilter, TaskReport
from mosaik.services.operations.tasks import check_cancel, check_filter, check_function, check_retry
from mosaik.services.operations.timers import check_limit
from mosaik.services.server.operations import (
    CancelTasks,
    ListTasks,
    PauseTasks,
    Perform,
    ReleaseTasks,
    ResumeTasks,
    RetryTasks,
)


class Tasks:
    """The tasks of a `Machine`. `Group.tasks` and `Operator.tasks` return it.

    ```python
    for task in await group.tasks.list(function="charge", state="failed"):
        print(task.id, task.error)
    await group.tasks.retry(function="charge")
    ```

    Each method needs a quorum, and runs no code of the application. Besides the errors that they list,
    the methods raise:

    * `ConfigError`: an argument is invalid, or the state machine is not a `Machine`.
    * `QueryOffline`: no quorum confirmed the state within ``query_timeout``. Nothing was changed.
    * The errors of `Group.execute` for a change, and those of `Operator` if that sends the request.
    """

    def __init__(self, perform: Perform) -> None:
        self._perform = perform

    async def list(
        self,
        *,
        id: str | None = None,
        function: str | None = None,
        state: str | None = None,
        key: str | None = None,
        limit: int = 20,
        after: int | None = None,
    ) -> builtins.list[TaskReport]:
        """Return the pending and failed tasks that match all arguments, in the order of enqueueing.

        Args:
            id: The result of `Task.enqueue`, or a `TaskReport.id`.
            function: The name of the tasks' function.
            state: A `TaskReport.state`, such as ``"failed"``.
            key: The key that was passed to `Task.using`.
            limit: The most tasks to return, up to 1,000. `GroupReport.tasks` counts them all.
            after: For the next page, the `TaskReport.cursor` of the last task of this one.
        """
        wanted = check_filter(TaskFilter(function, state, key, id, after))
        return await self._perform(ListTasks(check_limit(limit), wanted), list[TaskReport])

    async def cancel(
        self, *, id: str | None = None, function: str | None = None, state: str | None = None
    ) -> int:
        """Remove the pending and failed tasks that match all arguments. Pass at least one.

        A running task is asked to stop, as by `Task.cancel`. A periodic one goes on with its next period.

        The tasks are selected first, and cancelled in one or more log entries. So after an error, some
        may have been cancelled. A selected task is cancelled even if it has started meanwhile; `pause`
        prevents that start. Only ``state="failed"`` spares a task that has left its state.

        Args:
            id: The result of `Task.enqueue`, or a `TaskReport.id`.
            function: The name of the tasks' function.
            state: A `TaskReport.state`, such as ``"failed"``.

        Returns:
            The number of tasks that were cancelled. It is 0 if none matches.

        Raises:
            ConfigError: All arguments are None, or the machine has no such function.
        """
        wanted = check_cancel(TaskFilter(function, state, id=id))
        return await self._perform(CancelTasks(wanted), int)

    async def retry(
        self, *, id: str | None = None, function: str | None = None, state: str | None = None
    ) -> int:
        """Give the failed tasks that match all arguments their attempts again. Pass at least one.

        Each keeps its id, and goes to the end of its queue. Many tasks take several log entries, so after
        an error some may have been retried.

        Args:
            id: The result of `Task.enqueue`, or a `TaskReport.id`.
            function: The name of the tasks' function.
            state: Only ``"failed"``. By itself, it selects all failed tasks.

        Returns:
            The number of tasks that were retried. It is 0 if no failed task matches.

        Raises:
            ConfigError: All arguments are None, or the machine has no such function.
        """
        wanted = check_retry(TaskFilter(function, state, id=id))
        return await self._perform(RetryTasks(wanted), int)

    async def pause(self, function: str) -> bool:
        """Start no task of a function until `resume`. Runs go on, and commands can still enqueue.

        Args:
            function: The function's name.

        Returns:
            False if it was paused already.

        Raises:
            ConfigError: The machine has no such function.
        """
        return await self._perform(PauseTasks(check_function(function)), bool)

    async def resume(self, function: str) -> bool:
        """End the pause of a function, whatever has caused it; see `TaskFunctionReport.paused`.

        Args:
            function: The function's name.

        Returns:
            False if it was not paused.

        Raises:
            ConfigError: The machine has no such function.
        """
        return await self._perform(ResumeTasks(check_function(function)), bool)

    async def release(self) -> bool:
        """Let tasks run after a restore or a forced recovery.

        Such a cluster holds all tasks, also new ones: they may have run before, or it may be a copy for
        testing. First `cancel` those that must not run. This does not end ``safe_mode``.

        Returns:
            False if the tasks were not held.
        """
        return await self._perform(ReleaseTasks(), bool)
