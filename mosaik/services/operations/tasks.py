"""An operator's access to the tasks of a `Machine`. It runs no code of the application."""

from mosaik.errors import ConfigError
from mosaik.protocol.operators.arguments import (
    check_cancel,
    check_filter,
    check_function,
    check_limit,
    check_retry,
)
from mosaik.protocol.reports.tasks import TaskFilter, TaskHealth, TaskReport
from mosaik.replica.apply.kind import TaskAccess
from mosaik.replica.lifecycle import RunningGroup
from mosaik.replica.requests.submission import OPERATORS
from mosaik.services.operations.timers import catch_up


def task_health(running: RunningGroup) -> TaskHealth | None:
    """Return a summary of the tasks in this member's state, for the status.

    Return None if the machine uses no tasks, or if its state cannot be read now.
    """
    tasks = _applied_tasks(running) if running.host.applier.is_readable else None
    return None if tasks is None else tasks.health()


async def list_tasks(running: RunningGroup, limit: int, wanted: TaskFilter) -> list[TaskReport]:
    """Return up to ``limit`` matching tasks in the order of enqueueing. The read is linearizable."""
    check_limit(limit)
    tasks = await _current_tasks(running)
    return await tasks.reports(check_filter(wanted), limit)


async def retry_tasks(running: RunningGroup, wanted: TaskFilter) -> int:
    """Retry the failed tasks that currently match ``wanted``. Return their number."""
    tasks = await _current_tasks(running)
    return await _execute(running, await tasks.retries(check_retry(wanted)))


async def cancel_tasks(running: RunningGroup, wanted: TaskFilter) -> int:
    """Cancel the tasks that currently match ``wanted``. Return their number."""
    tasks = await _current_tasks(running)
    return await _execute(running, await tasks.cancellations(check_cancel(wanted)))


async def pause_tasks(running: RunningGroup, function: str, *, is_paused: bool) -> bool:
    """Pause or resume a task function. Return False if the function was in that state already."""
    tasks = await _current_tasks(running)
    return bool(await _execute(running, tasks.pause(check_function(function), is_paused=is_paused)))


async def release_tasks(running: RunningGroup) -> bool:
    """Let tasks run again in a restored group, where they wait because they may have run before.

    Return False if they were not waiting for that.
    """
    tasks = await _current_tasks(running)
    return bool(await _execute(running, tasks.release()))


def _applied_tasks(running: RunningGroup) -> TaskAccess | None:
    now_ms = running.log_time()
    return running.host.kind.tasks(now_ms, is_safe_mode=running.config.consensus.safe_mode)


async def _current_tasks(running: RunningGroup) -> TaskAccess:
    await catch_up(running)
    if (tasks := _applied_tasks(running)) is None:
        raise ConfigError(
            f"only a Machine has tasks, and this group runs {type(running.machine).__name__}; "
            "select another group"
        )
    return tasks


async def _execute(running: RunningGroup, commands: list[object]) -> int:
    """Submit commands one at a time, and return the sum of their results.

    The application's own commands can then run between them.
    """
    count = 0
    for command in commands:
        count += (
            await running.requests.execute_in_session(command, None, None, source=OPERATORS)
        ).result
    return count
