"""An operator's access to the tasks of a `Machine`. It runs no code of the application."""

from typing import Final

from msgspec.structs import astuple, replace

from mosaik.errors import ConfigError
from mosaik.replica.apply.kind import TaskAccess
from mosaik.replica.apply.task_reports import (
    TASK_STATES,
    TaskFilter,
    TaskHealth,
    TaskReport,
)
from mosaik.replica.lifecycle import RunningGroup
from mosaik.replica.requests.request import OPERATORS
from mosaik.services.operations.timers import catch_up, check_limit

_MAX_ID: Final = 100
_MAX_TEXT: Final = 1024


def _check_id(id: object) -> str:
    """Return ``id`` if it has the form of a task's id, or raise `ConfigError`."""
    if not isinstance(id, str) or len(id) > _MAX_ID or not id.isascii():
        raise ConfigError(f"id must be a str as `mosaik task list` shows it, not {id!r:.100}")
    return str.__str__(id)


def check_function(function: object) -> str:
    """Return ``function`` if it has the form of a task function's name, or raise `ConfigError`."""
    if not isinstance(function, str) or len(function) > _MAX_TEXT or not function.isidentifier():
        raise ConfigError(f"function must be a task's name as a str, not {function!r:.100}")
    return str.__str__(function)


def check_filter(wanted: TaskFilter) -> TaskFilter:
    """Return a valid filter, or raise `ConfigError`."""
    function, state, key, id, after = astuple(wanted)
    if state is not None and state not in TASK_STATES:
        raise ConfigError(f"state must be one of {', '.join(TASK_STATES)}, not {state!r:.100}")
    if key is not None and (not isinstance(key, str) or len(key) > _MAX_TEXT):
        raise ConfigError(f"key must be a str as it was passed to using(), not {key!r:.100}")
    if after is not None and (type(after) is not int or not 0 <= after < 1 << 63):
        raise ConfigError(f"after must be the cursor of a listed task, not {after!r:.100}")
    function = None if function is None else check_function(function)
    id = None if id is None else _check_id(id)
    return TaskFilter(function, state, key, id, after)


def check_cancel(wanted: TaskFilter) -> TaskFilter:
    """Return a valid filter for a cancellation, or raise `ConfigError`."""
    _require_choice(wanted, "cancel")
    return check_filter(wanted)


def check_retry(wanted: TaskFilter) -> TaskFilter:
    """Return a valid filter for a retry, narrowed to the failed tasks, or raise `ConfigError`."""
    _require_choice(wanted, "retry")
    if wanted.state not in (None, "failed"):
        raise ConfigError(
            f'only failed tasks can be retried; pass state="failed", not {wanted.state!r:.100}'
        )
    return check_filter(replace(wanted, state="failed"))


def _require_choice(wanted: TaskFilter, verb: str) -> None:
    """Raise `ConfigError` for a filter that selects all tasks, as it would if an id were None by mistake."""
    if wanted.id is None and wanted.function is None and wanted.state is None:
        raise ConfigError(
            f'say which tasks to {verb}: pass id=, function= or state=, as in {verb}(state="failed")'
        )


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
