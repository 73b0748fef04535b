"""The internal commands with which the leader and operators change tasks. See `lifecycle`.

Each may be proposed twice, or reach a later leader. A repeated or stale command changes nothing.
"""

from itertools import islice
from typing import Final

import msgspec

from mosaik.errors import AdditionNotInForce, TimeLimitExceeded
from mosaik.machines.machine.declarations.schedule import retry_delay_ms
from mosaik.machines.machine.tasks import lifecycle
from mosaik.machines.machine.tasks.cron import Cron
from mosaik.machines.machine.tasks.store import FinalFailure, Pause, Phase, PurgeCall, TaskStore
from mosaik.primitives.call_names import NAME_FIELD
from mosaik.primitives.entry import InternalCommand
from mosaik.state_machine.protocol.calls import Command, describe_error
from mosaik.state_machine.protocol.error_site import ErrorSite

#: The most tasks that one entry changes.
BATCH: Final = 256
#: `RetryTasks` stops at this many bytes of arguments.
BATCH_BYTES: Final = 1 << 20
#: The attempts and the first delay of a returned command that exceeds the time limit.
_COMMAND_ATTEMPTS: Final = 10
_COMMAND_BACKOFF_MS: Final = 1000


class TaskCommand(
    msgspec.Struct,
    Command[int],
    InternalCommand,
    frozen=True,
    tag_field=NAME_FIELD,
    forbid_unknown_fields=True,
):
    """An internal command that changes the state of tasks, and runs no code of the application."""

    def apply(self, store: TaskStore, term: int, now_ms: int) -> int:
        """Apply this command to `store`, and return the number of tasks that it changed.

        `term` and `now_ms` are the Raft term and the timestamp of the command's log entry.
        """
        raise NotImplementedError


class AdoptTasks(TaskCommand, frozen=True, tag="@adopt_tasks"):
    """The command with which the new leader of `term` requeues the tasks that earlier leaders were running.

    It also stores `periods`, the schedules of the periodic tasks in that leader's code.
    `is_handover` is True if the leader took office by a leadership transfer.
    """

    term: int
    is_handover: bool
    periods: dict[str, int | Cron]

    def apply(self, store: TaskStore, term: int, now_ms: int) -> int:
        if term != self.term:
            return 0
        lifecycle.set_periods(store, self.periods, now_ms)
        lifecycle.note_company(store)
        orphans = [*islice(lifecycle.orphans(store, term, now_ms), BATCH)]
        for count, task in enumerate(orphans, 1):
            is_transfer = self.is_handover and task.term == term - 1
            is_free = is_transfer and task.handovers < lifecycle.FREE_TRANSFERS
            lifecycle.interrupt(store, task, now_ms, is_lost=not is_free)
            if store.final_failure is not None:  # An entry has room for one `on_failure`.
                return count
        return len(orphans)


class StartTasks(TaskCommand, frozen=True, tag="@start_tasks"):
    """The command with which the leader of `term` starts or postpones up to `limit` due tasks.

    `slots` says how many tasks of each function may run at once.
    """

    term: int
    slots: dict[str, int]
    limit: int = BATCH

    def apply(self, store: TaskStore, term: int, now_ms: int) -> int:
        started = 0
        limit = self.limit if term == self.term else 0
        for _ in range(limit):
            if (task := lifecycle.next_due(store, self.slots, now_ms)) is None:
                break
            started += lifecycle.start(store, task, term, now_ms)
        return started


class FinishRun(TaskCommand, frozen=True, tag="@finish_task"):
    """Reports that a task's function has returned. The `command` that it returned runs in the same log entry.

    `run` is the number of the attempt. If the task had already failed for good and only its `on_failure`
    handler is being retried, the command from that handler runs instead.
    """

    id: str
    run: int
    command: bytes | None = None

    def apply(self, store: TaskStore, term: int, now_ms: int) -> int:
        if (task := lifecycle.find_run(store, self.id, self.run)) is None:
            return 0
        if task.final_error:
            store.final_failure = FinalFailure(task, store.call_of(task))
        lifecycle.finish(store, task, now_ms)
        return 1

    def revert(self, store: TaskStore, cause: BaseException, site: ErrorSite, now_ms: int) -> None:
        """Undo `apply` because the returned command has failed, and store that command for a retry.

        If the command has failed only because a rolling upgrade is unfinished, the task stays
        running, and its leader proposes the outcome again.
        """
        store.undo()
        task = store.find(self.id)
        assert task is not None
        assert self.command is not None
        task = lifecycle.keep_command(store, task, self.command)
        error = f"{describe_error(cause)} (in the command that the task returned)"
        if isinstance(cause, AdditionNotInForce) and task.phase is Phase.RUNNING:
            store.update(task, error=error, site=ErrorSite(site.node, site.index))
        else:
            failures = task.failures + 1
            may_pass = isinstance(cause, TimeLimitExceeded) and failures < _COMMAND_ATTEMPTS
            goes_on = task.period and task.phase is Phase.RUNNING
            is_retried = task.has_returned and (may_pass or goes_on)
            retry_ms = retry_delay_ms(failures, _COMMAND_BACKOFF_MS) if is_retried else None
            lifecycle.fail(store, task, error, site, retry_ms, now_ms)


class FailRun(TaskCommand, frozen=True, tag="@fail_task"):
    """Reports that a run of a task has raised or timed out.

    `retry_ms` is the delay before the next attempt, or None if there is none. `has_returned` means
    that the function did its work, but returned something that is not a valid command.
    """

    id: str
    run: int
    error: str
    retry_ms: int | None
    site: ErrorSite | None = None
    is_in_doubt: bool = False
    has_returned: bool = False

    @property
    def awaits_upgrade(self) -> bool:
        """True if the run has failed because an upgrade is unfinished, and uses up no attempt."""
        return self.retry_ms is not None and self.error.endswith(lifecycle.AWAITS_UPGRADE)

    def apply(self, store: TaskStore, term: int, now_ms: int) -> int:
        if (task := lifecycle.find_run(store, self.id, self.run)) is None:
            return 0
        if task.phase is Phase.CANCELLING:
            lifecycle.finish(store, task, now_ms)
        else:
            is_in_doubt = task.is_in_doubt or self.is_in_doubt
            task = msgspec.structs.replace(task, is_in_doubt=is_in_doubt, purge_call=None)
            if self.retry_ms is not None and self.awaits_upgrade:
                lifecycle.await_upgrade(store, task, self.error, self.site, self.retry_ms, now_ms)
            else:
                lifecycle.fail(store, task, self.error, self.site, self.retry_ms, now_ms)
        if self.has_returned:
            store.final_failure = None
        return 1


class HandOverRun(TaskCommand, frozen=True, tag="@hand_over_task"):
    """Requeues a running task, because its leader is stopping or its source files have changed.

    `is_in_doubt` means that the attempt may have had an effect. It is False if the function was not called.
    """

    id: str
    run: int
    is_in_doubt: bool = True

    def apply(self, store: TaskStore, term: int, now_ms: int) -> int:
        if (task := lifecycle.find_run(store, self.id, self.run)) is None:
            return 0
        is_lost = self.is_in_doubt and task.handovers >= lifecycle.FREE_STOPS
        lifecycle.interrupt(store, task, now_ms, is_lost=is_lost, is_in_doubt=self.is_in_doubt)
        return 1


class ExtendLease(TaskCommand, frozen=True, tag="@extend_task_lease"):
    """Lets a former leader keep running its tasks for `duration_ms`, before a new leader starts them again.

    It applies to the attempts that began in the Raft term `term`.
    """

    term: int
    duration_ms: int

    def apply(self, store: TaskStore, term: int, now_ms: int) -> int:
        return int(lifecycle.extend_lease(store, self.term, now_ms + self.duration_ms))


class AwaitPurge(TaskCommand, frozen=True, tag="@await_purge"):
    """Notes that a running task waits for `Group.purge`, which erases deleted data from the disks.

    Any purge that begins after the log `index` will do. An `index` of None ends the wait.
    """

    id: str
    run: int
    index: int | None

    def apply(self, store: TaskStore, term: int, now_ms: int) -> int:
        if (task := lifecycle.find_run(store, self.id, self.run)) is None:
            return 0
        call = None if self.index is None else PurgeCall(self.run, self.index)
        store.update(task, purge_call=call)
        return 1


class CancelTasks(TaskCommand, frozen=True, tag="@cancel_tasks"):
    """The command with which an operator cancels up to `BATCH` tasks.

    With `only_failed`, it spares the tasks that have been retried since the operator selected them.
    """

    ids: list[str]
    only_failed: bool = False

    def apply(self, store: TaskStore, term: int, now_ms: int) -> int:
        count = 0
        for task in filter(None, map(store.find, self.ids)):
            if task.phase is Phase.FAILED or not self.only_failed:
                lifecycle.cancel(store, task, now_ms)
                count += 1
        return count


class RetryTasks(TaskCommand, frozen=True, tag="@retry_tasks"):
    """The command with which an operator retries those of up to `BATCH` tasks that have failed.

    It stops once the retried tasks' arguments reach `BATCH_BYTES`.
    """

    ids: list[str]

    def apply(self, store: TaskStore, term: int, now_ms: int) -> int:
        count = size = 0
        for task in filter(None, map(store.find, self.ids)):
            if task.phase is Phase.FAILED and size < BATCH_BYTES:
                size += len(store.call_of(task)) + len(store.command_of(task))
                lifecycle.retry(store, task, now_ms)
                count += 1
        return count


class EraseErrors(TaskCommand, frozen=True, tag="@erase_task_errors"):
    """The command that erases the old error texts of up to `BATCH` tasks that will run again.

    `Group.purge` uses it, because those texts may quote deleted data.
    """

    ids: list[str]

    def apply(self, store: TaskStore, term: int, now_ms: int) -> int:
        count = 0
        for task in filter(None, map(store.find, self.ids)):
            if lifecycle.has_erasable_error(task):
                lifecycle.erase_error(store, task)
                count += 1
        return count


class ReleaseTasks(TaskCommand, frozen=True, tag="@release_tasks"):
    """The command with which an operator lets tasks start again after a restore from a backup.

    The result is 1 if the tasks were suspended, and otherwise 0.
    """

    def apply(self, store: TaskStore, term: int, now_ms: int) -> int:
        was_held = store.is_held
        store.set_held(is_held=False)
        return int(was_held)


class PauseTasks(TaskCommand, frozen=True, tag="@pause_tasks"):
    """The command with which an operator pauses or resumes all tasks of one function.

    The result is 1 if that changed anything, and otherwise 0.
    """

    function: str
    is_paused: bool

    def apply(self, store: TaskStore, term: int, now_ms: int) -> int:
        if self.is_paused == (self.function in store.paused()):
            return 0
        if self.is_paused:
            store.pause(self.function, Pause.OPERATOR)
        else:
            store.resume(self.function)
        return 1


TASK_COMMANDS: Final = tuple(TaskCommand.__subclasses__())
