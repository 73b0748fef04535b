"""The static type of the first argument of a task that is a plain function and not a coroutine."""

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from datetime import datetime

    from mosaik.machines.machine.tasks.run import ThreadGroup


class TaskRun(Protocol):
    """Describes one attempt to run a task, for a task that is a plain function and not a coroutine.

    It is the same as `mosaik.TaskRun`, except that the methods of `group` block.
    """

    @property
    def id(self) -> str:
        """The task's id, which is the same in every attempt to run the task."""
        ...

    @property
    def attempt(self) -> int:
        """The number of this attempt to run the task, starting at 1."""
        ...

    @property
    def scheduled_at(self) -> "datetime":
        """The time at which the task was first due. It is the same in every attempt."""
        ...

    @property
    def is_cancelled(self) -> bool:
        """True once the task should stop: it was cancelled or timed out, or this node no longer leads."""
        ...

    @property
    def group(self) -> "ThreadGroup":
        """The group on this node. It has `node_name`, and a `query`, `execute` and `purge` that block."""
        ...
