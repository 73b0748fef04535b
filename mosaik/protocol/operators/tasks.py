"""`Tasks`, which lists and changes the tasks of a `Machine` for `Group` and `Operator`."""

import builtins

from mosaik.protocol.operators.arguments import (
    check_cancel,
    check_filter,
    check_function,
    check_limit,
    check_retry,
)
from mosaik.protocol.operators.operations import (
    CancelTasks,
    ListTasks,
    PauseTasks,
    Perform,
    ReleaseTasks,
    ResumeTasks,
    RetryTasks,
)
from mosaik.protocol.reports.tasks import TaskFilter, TaskReport


class Tasks:
    """The tasks of a `Machine`. `Group.tasks` and `Operator.tasks` return this object.

    ```python
    for task in await group.tasks.list(function="charge", state="failed"):
        print(task.id, task.error)
    await group.tasks.retry(function="charge")
    ```

    Each method needs a quorum, and runs no code of the application. Besides the errors that they list,
    the methods raise:

    * `ConfigError`: an argument is invalid, or the state machine is not a `Machine`.
    * `QueryOffline`: no quorum confirmed the state within ``query_timeout``. Nothing was changed.
    * The errors of `Group.execute`, if the method changes something.
    * The errors that `Operator` lists, if this object came from an `Operator`.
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
            after: For the next page, the `TaskReport.cursor` of the last task of the previous page.
        """
        wanted = check_filter(TaskFilter(function, state, key, id, after))
        return await self._perform(ListTasks(check_limit(limit), wanted), list[TaskReport])

    async def cancel(
        self, *, id: str | None = None, function: str | None = None, state: str | None = None
    ) -> int:
        """Remove the pending and failed tasks that match all arguments. Pass at least one argument.

        A running task is asked to stop, as by `Task.cancel`. A periodic task runs again in its next period.

        The tasks are selected first, and cancelled in one or more log entries. So after an error, some
        may have been cancelled. A selected task is cancelled even if it has started meanwhile; `pause`
        prevents that start. Only with ``state="failed"`` is a selected task spared if its state has changed
        meanwhile.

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
        """Run the failed tasks that match all arguments again, with new attempts. Pass at least one argument.

        Each task keeps its id, and goes to the end of its queue. Many tasks take several log entries, so
        after an error some may have been retried.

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
        """Keep the tasks of a function from starting until `resume` is called.

        Tasks that are already running continue, and commands can still enqueue tasks.

        Args:
            function: The function's name.

        Returns:
            True if the function is now paused, or False if it was paused already.

        Raises:
            ConfigError: The machine has no such function.
        """
        return await self._perform(PauseTasks(check_function(function)), bool)

    async def resume(self, function: str) -> bool:
        """Let a paused function's tasks start again, whether `pause` or mosaik itself has paused them.

        See `TaskFunctionReport.paused`.

        Args:
            function: The function's name.

        Returns:
            True if the function was resumed, or False if it was not paused.

        Raises:
            ConfigError: The machine has no such function.
        """
        return await self._perform(ResumeTasks(check_function(function)), bool)

    async def release(self) -> bool:
        """Let tasks run after a restore or a forced recovery.

        A restored or recovered cluster starts no task, not even a new one, because the tasks may have run
        before, or the cluster may be a copy for testing. First `cancel` the tasks that must not run. This
        does not end ``safe_mode``.

        Returns:
            True if the tasks were released, or False if they were not held.
        """
        return await self._perform(ReleaseTasks(), bool)
