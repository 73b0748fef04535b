"""The checks of the arguments that select tasks and timers. The caller runs them, and so does the member."""

from typing import Final

from msgspec.structs import astuple, replace

from mosaik.errors import ConfigError
from mosaik.protocol.reports.tasks import TASK_STATES, TaskFilter

_MAX_LISTED: Final = 1000
_MAX_ID: Final = 100
_MAX_TEXT: Final = 1024


def check_limit(limit: object) -> int:
    """Return a valid number of timers or tasks to list, or raise `ConfigError`."""
    if type(limit) is not int or not 1 <= limit <= _MAX_LISTED:
        raise ConfigError(f"limit must be an integer from 1 to {_MAX_LISTED}, not {limit!r:.100}")
    return limit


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
