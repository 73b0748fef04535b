"""An operator's access to the tasks of a `Machine`. It runs no code of the application."""

from itertools import islice
from typing import Final

from mosaik.errors import ConfigError
from mosaik.groups.runtime.lifecycle import RunningGroup
from mosaik.groups.runtime.machine.kind import TaskAccess
from mosaik.groups.runtime.machine.task_reports import TaskHealth, TaskReport
from mosaik.groups.runtime.timers import catch_up, check_limit

_MAX_ID: Final = 100


def check_id(id: object) -> str:
    """Return what may be the id of a task, or raise `ConfigError`."""
    if not isinstance(id, str) or len(id) > _MAX_ID or not id.isascii():
        raise ConfigError(f"id must be a str as `mosaik task list` shows it, not {id!r:.100}")
    return str.__str__(id)


def task_health(running: RunningGroup) -> TaskHealth | None:
    """Sum up the applied tasks. Return None if the machine uses none, or its state is not at hand."""
    tasks = _applied_tasks(running) if running.host.applier.is_readable else None
    return None if tasks is None else tasks.health()


async def list_tasks(running: RunningGroup, limit: int, *, failed: bool) -> list[TaskReport]:
    """Return the first tasks in the order of enqueueing, as a strong query would."""
    check_limit(limit)
    tasks = await _current_tasks(running)
    return [*islice(tasks.reports(failed=failed), limit)]


async def retry_tasks(running: RunningGroup, id: str | None) -> int:
    """Retry a failed task, or for None all that have failed by now. Return their number."""
    tasks = await _current_tasks(running)
    return await _execute(running, await tasks.retries(id))


async def cancel_tasks(running: RunningGroup, id: str | None) -> int:
    """Cancel a task, or for None all that have failed by now. Return their number."""
    tasks = await _current_tasks(running)
    return await _execute(running, await tasks.cancellations(id))


async def release_tasks(running: RunningGroup) -> bool:
    """End the hold after a restore. Return False if there was none."""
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
    """Submit commands one by one, so that those of the application get their turns."""
    count = 0
    for command in commands:
        count += (await running.requests.execute_in_session(command, None, None)).result
    return count
