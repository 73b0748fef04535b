"""An operator's access to the timers of a `Machine`. It runs no code of the application."""

from itertools import islice
from typing import Final

import msgspec

from mosaik.errors import ConfigError
from mosaik.replica.apply.sweep_reports import SweepReport
from mosaik.replica.lifecycle import RunningGroup

_MAX_LISTED: Final = 1000


class TimerReport(msgspec.Struct, frozen=True, kw_only=True):
    """A timer of a `Machine` that has not fired, or whose command has failed and will be tried again.

    Attributes:
        key: The key that was passed to `Machine.schedule`.
        due_ms: The log time from which it may fire, in milliseconds since 1970.
        command: The name of its command.
        failures: The number of attempts that have failed.
        error: The class of the exception in the last of them, or an empty string.
    """

    key: str
    due_ms: int
    command: str
    failures: int = 0
    error: str = ""


def check_limit(limit: object) -> int:
    """Return a valid number of timers or tasks to list, or raise `ConfigError`."""
    if type(limit) is not int or not 1 <= limit <= _MAX_LISTED:
        raise ConfigError(f"limit must be an integer from 1 to {_MAX_LISTED}, not {limit!r:.100}")
    return limit


async def catch_up(running: RunningGroup) -> None:
    """Return when the state can be read as by a strong query."""
    await running.requests.catch_up()
    while not running.host.applier.is_readable:  # A restore may have begun since.
        await running.requests.catch_up()


async def list_timers(running: RunningGroup, limit: int) -> list[TimerReport]:
    """Return the first timers in firing order, as a strong query would."""
    schedule = running.host.kind.schedule()
    check_limit(limit)
    await catch_up(running)
    return [TimerReport(**each._asdict()) for each in islice(schedule.timers(), limit)]


async def cancel_timer(running: RunningGroup, key: str) -> bool:
    """Remove a timer through the log. Return False if there was none."""
    command = running.host.kind.schedule().cancellation(key)
    applied = await running.requests.execute_in_session(command, None, None)
    return bool(applied.result)


async def retry_timer(running: RunningGroup, key: str) -> bool:
    """Make a failed timer due through the log. Return False if there was none."""
    command = running.host.kind.schedule().retry(key)
    applied = await running.requests.execute_in_session(command, None, None)
    return bool(applied.result)


def list_sweeps(running: RunningGroup) -> list[SweepReport]:
    """Return the work on all rows as this node has applied it, or none while it restores a snapshot."""
    return [] if running.host.applier.is_suspended else running.host.leader.sweeps()
