"""An operator's access to a `Machine`'s timers (scheduled commands). It runs no code of the application."""

from collections.abc import Hashable
from itertools import islice

from mosaik.protocol.operators.arguments import check_limit
from mosaik.protocol.reports.operations import TimerReport
from mosaik.protocol.reports.sweeps import SweepReport
from mosaik.replica.lifecycle import RunningGroup
from mosaik.replica.requests.submission import OPERATORS


async def catch_up(running: RunningGroup) -> None:
    """Wait until this member has applied all that is committed now, so that a local read is linearizable."""
    await running.requests.catch_up()
    while not running.host.applier.is_readable:  # A restore may have begun since.
        await running.requests.catch_up()


async def list_timers(running: RunningGroup, limit: int) -> list[TimerReport]:
    """Return up to ``limit`` timers in firing order. The read is linearizable."""
    schedule = running.host.kind.schedule()
    check_limit(limit)
    await catch_up(running)
    return [TimerReport(**each._asdict()) for each in islice(schedule.timers(), limit)]


async def cancel_timer(running: RunningGroup, key: str, source: Hashable = OPERATORS) -> bool:
    """Execute a command that removes the timer ``key``. Return False if there was no such timer."""
    command = running.host.kind.schedule().cancellation(key)
    applied = await running.requests.execute_in_session(command, None, None, source=source)
    return bool(applied.result)


async def retry_timer(running: RunningGroup, key: str, source: Hashable = OPERATORS) -> bool:
    """Execute a command that makes the failed timer ``key`` fire again. Return False if there was none."""
    command = running.host.kind.schedule().retry(key)
    applied = await running.requests.execute_in_session(command, None, None, source=source)
    return bool(applied.result)


def list_sweeps(running: RunningGroup) -> list[SweepReport]:
    """Return the progress of the background jobs that visit all rows, such as index builds.

    It is as of this node's applied state. The list is empty while the node restores a snapshot.
    """
    return [] if running.host.applier.is_suspended else running.host.leader.sweeps()
