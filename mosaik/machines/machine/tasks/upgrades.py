"""Recognize a run of a task that has failed only because an upgrade was unfinished.

A leader with new code runs tasks before the new schema is in force, and the group refuses or delays their
calls that need it. Such a run uses up no attempt; see `lifecycle.await_upgrade`.
"""

from typing import Final

from mosaik.errors import Offline, QueryOffline, Rejected, TooManyKeys, VersionNotInForce
from mosaik.machines.machine.declarations.schedule import retry_delay_ms
from mosaik.machines.machine.tasks.store import TaskState

#: The runs of a task that may go uncounted, which takes about a day. An upgrade that never ends then fails
#: the task, where an operator sees it.
FREE_RUNS: Final = 300
_FIRST_DELAY_MS: Final = 1000


def may_need_upgrade(error: BaseException) -> bool:
    """Return True if an unfinished upgrade can explain a task's error, or an error that it wraps.

    A call that needs the new schema is refused, or waits until its timeout. `Rejected` is the task's own
    verdict, whatever has caused it.
    """
    pending: list[BaseException | None] = [error]
    seen = set[int]()
    while pending:
        link = pending.pop()
        if link is None or id(link) in seen or isinstance(link, Rejected):
            continue
        seen.add(id(link))
        if isinstance(link, Offline | QueryOffline) and not isinstance(link, TooManyKeys):
            return True
        if isinstance(link, VersionNotInForce) and not link.is_retired:
            return True
        pending += link.__cause__, link.__context__
        if isinstance(link, BaseExceptionGroup):
            pending += link.exceptions  # pyright: ignore[reportUnknownMemberType, reportUnknownVariableType]
    return False


def uncounted_delay_ms(task: TaskState) -> int | None:
    """Return the delay before a task that needs an upgrade runs again, or None if this run must count."""
    uncounted = task.runs - task.failures
    return retry_delay_ms(uncounted, _FIRST_DELAY_MS) if uncounted <= FREE_RUNS else None
