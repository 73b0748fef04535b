"""What an operator sees of the tasks of a `Machine`."""

from typing import Final, NamedTuple

import msgspec

TASK_STATES: Final = (
    *("scheduled", "ready", "blocked", "suspect", "paused", "held", "unknown"),
    *("running", "cancelling", "failed"),
)


class TaskFilter(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Selects the tasks that match each field which is not None. See `Tasks.list`."""

    function: str | None = None
    state: str | None = None
    key: str | None = None
    id: str | None = None
    after: int | None = None


class TaskReport(msgspec.Struct, frozen=True, kw_only=True):
    """A task that is pending or has failed, without its arguments.

    Attributes:
        id: The task's id; see `TaskRun`.
        name: The name of its function.
        state: One of these. Later releases may add others.

            * ``"scheduled"``: it waits for its delay, its retry or its period.
            * ``"ready"``: it is due, and waits for a free slot.
            * ``"blocked"``: an earlier task of its queue, or of its function and key, has not ended.
            * ``"suspect"``: leaders vanished during its last runs, so it waits for a turn to run alone.
            * ``"paused"``: its function waits for `Tasks.resume`.
            * ``"held"``: it waits for `Tasks.release`, or the reporting member is in safe mode.
            * ``"unknown"``: the reporting member's code lacks the function.
            * ``"running"``, or ``"cancelling"`` once the run was asked to stop.
            * ``"failed"``: it stays until it is retried or cancelled.
        due_ms: The log time from which it may start, in milliseconds since 1970. For a task that is
            running or has failed, the time since which that is so.
        every_ms: Its period in milliseconds, or 0.
        runs: The runs that have started.
        failures: The runs that raised or timed out, since an operator last retried it. A run that needed
            an unfinished upgrade is not counted.
        lost_runs: The consecutive runs during which the leader vanished.
        key: The key that was passed to `Task.using`, or None.
        queue: The queue that was passed to `Task.using`, or None.
        error: The last error as "Class: text", or an empty string. It may contain application data.
        error_node: The member on which that error was raised, or an empty string.
        error_index: The log index of the command that the task returned, if that has failed. Otherwise None.
        error_frames: The error's `RemoteTraceback.frames`. They are empty for an operator with a
            `Credential`, and if the tasks took more than 16 MiB at the time.
        cron: Its calendar schedule and time zone, or an empty string.
        has_returned: True if the function has done its work, and only its command is tried again.
        cursor: Pass it as ``after`` to list the tasks that follow.
    """

    id: str
    name: str
    state: str
    due_ms: int
    every_ms: int = 0
    runs: int = 0
    failures: int = 0
    lost_runs: int = 0
    key: str | None = None
    queue: str | None = None
    error: str = ""
    error_node: str = ""
    error_index: int | None = None
    error_frames: str = ""
    cron: str = ""
    has_returned: bool = False
    cursor: int


class TaskFunctionReport(msgspec.Struct, frozen=True, kw_only=True):
    """The numbers of one task function's waiting, running and failed tasks.

    Attributes:
        name: The function's name.
        waiting: Its tasks that are neither running nor failed.
        running: Its tasks that are running.
        failed: Its tasks that wait for an operator to retry or cancel them.
        overdue_seconds: The age of its oldest due task that is next in line, even if it is paused or held.
        paused: Why none of them starts, or an empty string: ``"operator"``, ``"crashes"`` if one has killed
            leaders, or ``"full"`` if there is no room to keep more of its failed commands.
    """

    name: str
    waiting: int
    running: int
    failed: int
    overdue_seconds: float
    paused: str


class TaskCounts(msgspec.Struct, frozen=True, kw_only=True):
    """The tasks of a `Machine`, as its status counts them.

    Attributes:
        waiting: The tasks that are neither running nor failed, including the next run of each periodic one.
        running: The tasks that are running.
        failed: The tasks that wait for an operator to retry or cancel them.
        held: True from a restore or a forced recovery until `Tasks.release`.
        overdue_seconds: The longest time for which a due task has been waiting for a slot, or directly behind
            the running task of its queue. Paused, held and unknown tasks are left out.
        size: The bytes that all tasks count towards their size limit.
        max_size: That limit, at which a command that enqueues a task fails.
        functions: The counts of each task function, for up to 256 functions, with the paused ones
            first.
    """

    waiting: int
    running: int
    failed: int
    held: bool
    overdue_seconds: float
    size: int
    max_size: int
    functions: tuple[TaskFunctionReport, ...] = ()


class TaskHealth(NamedTuple):
    """The numbers of tasks, and one example of each kind of problem with tasks, for the status.

    Attributes:
        failed: A failed task. One that belongs to a queue is preferred.
        failed_periodic: A periodic task whose last run has failed, and whose schedule continues.
    """

    counts: TaskCounts
    failed: TaskReport | None
    failed_periodic: TaskReport | None
    unknown: TaskReport | None
    overdue: TaskReport | None
    suspect: TaskReport | None
