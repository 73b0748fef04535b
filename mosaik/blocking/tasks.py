"""The run of a task that is a plain function, as type checkers see it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from datetime import datetime

    from mosaik.machines.machine.tasks.run import ThreadGroup


class TaskRun(Protocol):
    """The `mosaik.TaskRun` of a plain function. Only the type of `group` differs."""

    @property
    def id(self) -> str:
        """The task's id, which is the same in every run."""
        ...

    @property
    def attempt(self) -> int:
        """The number of this run, from 1."""
        ...

    @property
    def scheduled_at(self) -> datetime:
        """The instant that the task is for."""
        ...

    @property
    def is_cancelled(self) -> bool:
        """True once the function should stop."""
        ...

    @property
    def group(self) -> ThreadGroup:
        """The group on this node. It has `node_name`, and a `query`, `execute` and `purge` that block."""
        ...
