"""End a task and run its returned or `on_failure` command in one log entry, so that the command runs once."""

from collections.abc import Callable
from typing import Any, Final

from mosaik.errors import CodecError, ConfigError
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.declarations.unused_calls import note_use
from mosaik.machines.machine.rows.store import Change, Rows
from mosaik.machines.machine.tasks import lifecycle
from mosaik.machines.machine.tasks.commands import FinishRun, TaskCommand
from mosaik.machines.machine.tasks.store import TaskStore
from mosaik.state_machine.protocol.calls import Command, describe_error
from mosaik.state_machine.protocol.context import ApplyContext
from mosaik.state_machine.protocol.error_site import ErrorSite


class TaskEntry:
    """Applies one `TaskCommand` to the leader's rows, and supplies the application's command that follows.

    That command, `sequel`, is the one that the task returned, or the one from the task's `on_failure`.

    Attributes:
        count: The result of the `TaskCommand`.
    """

    def __init__(
        self, definition: Definition, rows: Rows, command: TaskCommand, context: ApplyContext
    ) -> None:
        self._definition = definition
        self._now_ms = context.time_ms
        self._store = store = TaskStore(rows)
        #: A second store, for the removal of a failed task. That removal alone is undone if `sequel` fails.
        self._removal = TaskStore(rows)
        self.count: Final = command.apply(store, context.cursor.term, context.time_ms)
        self._finish = command if self.count and isinstance(command, FinishRun) else None
        failure = store.final_failure
        is_owed = failure is not None and (
            failure.task.owes_command or failure.task.name in definition.failure_handlers
        )
        self._failure = failure if is_owed else None
        if self._failure is not None and (task := store.find(self._failure.task.id)):
            lifecycle.finish(self._removal, task, self._now_ms)

    @property
    def changes(self) -> list[Change]:
        """The changes to the stored tasks, without the changes of the command that runs after the task."""
        return self._store.changes + self._removal.changes

    @property
    def has_sequel(self) -> bool:
        return bool(self._failure or (self._finish and self._finish.command))

    def sequel(self, read: Callable[[bytes], Any]) -> bytes:
        """Return the command that follows the task: its result, or what `on_failure` returns.

        `read` decodes the task's call for `on_failure`.
        """
        if self._finish is not None and self._finish.command:
            return self._finish.command
        assert self._failure is not None
        task, call = self._failure
        if (handler := self._definition.failure_handlers.get(task.name)) is None:
            raise ConfigError(
                f"{task.name} no longer has an on_failure; declare one, or use `mosaik task cancel`"
            )
        command = handler(self._failure.error, read(call))
        note_use(command)
        kind = type(command).__name__
        if not issubclass(type(command), Command):
            raise CodecError(f"on_failure of {task.name} must return a command, not a {kind}")
        return self._definition.encode_call(command, "return")[0]

    def revert(self, cause: BaseException, site: ErrorSite) -> None:
        """Undo the removal of the task, because the command that follows it has failed."""
        if self._failure is None:
            assert self._finish is not None
            self._finish.revert(self._store, cause, site, self._now_ms)
            return
        self._removal.undo()
        lifecycle.keep_failure(self._store, self._failure, describe_error(cause), self._now_ms)
