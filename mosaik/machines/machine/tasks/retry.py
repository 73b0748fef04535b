"""`Retry`, with which a task chooses the delay of its next run, and the jitter of all such delays."""

from math import ceil
from random import Random
from typing import Final

from mosaik._util.validation import Seconds, seconds
from mosaik.machines.machine.declarations.schedule import MAX_DELAY
from mosaik.machines.machine.tasks.store import TaskState

#: The largest fraction by which jitter lengthens a delay. It never shortens one, which a server may demand.
_JITTER: Final = 0.25


class Retry(Exception):
    """An exception with which a task chooses the delay before its next run, as for an HTTP ``Retry-After``.

    Raising it uses up an attempt, like any other exception.

    Args:
        after: The least delay in seconds, up to 1e10. Zero or less means none.

    Raises:
        ConfigError: The delay is invalid.
    """

    def __init__(self, after: Seconds) -> None:
        self.after: Final = max(0.0, seconds("after", after, least=-MAX_DELAY, most=MAX_DELAY))
        super().__init__(self.after)

    def __str__(self) -> str:
        return f"the task asked for another run in {self.after:g} s"


def with_jitter(delay_ms: int, task: TaskState) -> int:
    """Add jitter to a retry delay. It is seeded by the task, so that a simulation can reproduce it."""
    share = Random(f"{task.position} {task.due_ms}").uniform(0, _JITTER)  # noqa: S311 - it is no secret
    return ceil(delay_ms * (1 + share))
