"""The status problems of a `Machine`'s tasks, timers and sweeps (see `Sweep`)."""

from collections.abc import Iterator
from itertools import islice
from shlex import quote
from typing import Final

from mosaik.protocol.reports.group import GroupReport, Problem
from mosaik.protocol.reports.sweeps import describe_stop
from mosaik.protocol.reports.tasks import TaskHealth, TaskReport
from mosaik.replica.lifecycle import RunningGroup
from mosaik.services.status.problems.texts import describe

#: The most failed timers that a report counts. It is built on the event loop.
_MAX_COUNTED: Final = 100
#: Seconds that a due task may wait before that is a problem.
_OVERDUE: Final = 600
_PAUSE_REASONS: Final = {
    "operator": "an operator has asked for that",
    "crashes": "one leader after another vanished or handed over while it ran",
    "full": "there is no room to keep more of its failed commands",
}

TEXTS: Final = {
    "timer_failed": (
        "warning",
        "A timer's command `{command}` raised {error} in attempt {failures:,}, and will be tried again. "
        "Failing timers: {count}.",
        "The leader's log has the traceback. Deploy a fix or correct the data. `mosaik timer list` shows "
        "the key for `mosaik timer retry KEY` and `mosaik timer cancel KEY`.",
    ),
    "backfill_stopped": (
        "warning",
        "After {done:,} of {total:,} rows, {stop}.",
        "The leader's log has the traceback. Deploy a fix or correct the row. `mosaik timer list` shows "
        "the key for `mosaik timer retry KEY` and `mosaik timer cancel KEY`.",
    ),
    "schema_work_stopped": (
        "warning",
        "After {done:,} of {total:,} rows, {stop}.",
        "Correct or delete the row with a command, and it goes on. The leader's log has the details.",
    ),
    "tasks_held": (
        "warning",
        "No task runs, because this cluster was restored or recovered. Tasks waiting: {count:,}.",
        "They may have run before. Check `mosaik task list`, and cancel those that must not run again. "
        'Then run `mosaik task release`, unless this is a copy for testing. See "Tasks are held" in the '
        "runbook.",
    ),
    "task_paused": (
        "warning",
        "The task {name} is paused, because {reason}. Calls waiting: {count:,}.",
        "`mosaik task list --function {function}` shows its calls. Remove the cause, and use "
        "`mosaik task resume {function}`.",
    ),
    "task_suspected": (
        "warning",
        "The leader vanished during {count} runs in a row of the task {name}, which waits to run alone.",
        "It goes on by itself. If it is what kills the leaders, use `mosaik task pause`.",
    ),
    "task_failed": (
        "warning",
        "Tasks have failed and are set aside: {count:,}. One is `{name}`, with {error}.{sequel}",
        "`mosaik task list --failed` has the errors. Remove the cause, and use "
        "`mosaik task retry --failed` or `mosaik task cancel --failed`.",
    ),
    "periodic_task_failed": (
        "warning",
        "The last run of the periodic task {name} failed with {error}.",
        "It runs again by itself, unless it hangs. `mosaik task list` has the error, and the node that "
        "ran it has logged the traceback.",
    ),
    "task_unknown": (
        "warning",
        "The leader's code lacks the task {name}, so its calls and their queues wait.",
        "Deploy code that has a task of that name, with `@task(name=...)` after a renaming. Or use `mosaik "
        "task list` and `mosaik task cancel`.",
    ),
    "task_hung": (
        "warning",
        "The task {name} does not stop on this node after a timeout or a cancellation. Its threads or "
        "coroutines still take {count:,} of the slots of its concurrency.",
        "Restart this node to free them. Give the task's calls timeouts, or declare it with "
        "process=True, so that it can be killed.",
    ),
    "task_awaits_code": (
        "warning",
        "{tasks} cannot start a process on {member}, because {file} differs from the code that runs there.",
        "Deploy the files with `mosaik reload` or a restart, or put the old ones back. The calls wait, and "
        "use up no attempts.",
    ),
    "task_delays_node": (
        "warning",
        "This node was lately delayed while these tasks ran on threads: {names}.",
        "Declare a task that computes with process=True.",
    ),
    "member_task_slow": (
        "warning",
        "A task hangs on {member}, or has delayed that member.",
        "Its own status names the task. Declare one that computes or may hang with process=True.",
    ),
    "tasks_overdue": (
        "warning",
        "A call of the task {name} has been due for {minutes:,.0f} minutes, and has not started.",
        "`mosaik task list` shows what runs before it. Raise the task's concurrency, split its queue, or "
        "make the runs faster.",
    ),
}

MEANINGS: Final = {
    "timer_failed": (
        "A timer's command has raised anything but `Rejected`, or has run for too long. It had no effect, "
        "and is tried again at least every 5 minutes. The problem ends with the first attempt that "
        "succeeds."
    ),
    "backfill_stopped": "A backfill has raised an exception. The message names the row.",
    "schema_work_stopped": (
        "The build of an index or the deletion of retired values has stopped at a row. The message names "
        "the row."
    ),
    "tasks_held": "No task runs, because this cluster was restored or recovered.",
    "task_paused": (
        "A task function is paused, so none of its tasks starts. An operator has paused it, or one of its "
        "tasks has killed leaders, or there is no room to keep its failures. There is no room if a "
        "periodic task's failed run is kept while the tasks take over half of their limit, or any task's "
        "failed command while they take over twice that limit."
    ),
    "task_suspected": (
        "The leader vanished during several runs of a task in a row, so the task waits until it can run "
        "alone. That takes up to 25 seconds after two lost runs, and 10 minutes after three."
    ),
    "task_failed": (
        "Tasks have failed for good, and are kept until you retry or cancel them. Their queues go on "
        "without them, so a retry runs after the tasks that were queued behind it."
    ),
    "periodic_task_failed": (
        "The last run of a periodic task has failed. The problem ends with its next success."
    ),
    "task_unknown": (
        "The leader's code lacks a task that has pending calls, so those calls and their queues wait. Only "
        "the leader reports the problem."
    ),
    "task_hung": (
        "A task's function is still running 3 seconds after its timeout or cancellation, and occupies a "
        "slot."
    ),
    "task_awaits_code": (
        "A task with `process=True` waits, because a file on the leader differs from the code that runs "
        "there."
    ),
    "task_delays_node": (
        "Tasks run on threads while this node reports `threads_delayed`. The problem also appears if, in "
        "the last 5 minutes, the event loop was 0.1 seconds late while a task computed. The message names "
        "the tasks."
    ),
    "tasks_overdue": f"A due task has waited for {_OVERDUE // 60} minutes, and has not started.",
    "member_task_slow": "Another member reports `task_hung` or `task_delays_node`.",
}


def timer_problems(running: RunningGroup) -> Iterator[Problem]:
    """Yield one problem for all timers that fail."""
    if running.host.applier.is_suspended:  # A thread may be replacing the state.
        return
    if failed := list(islice(running.host.kind.failed_timers(), _MAX_COUNTED + 1)):
        count = len(failed) if len(failed) <= _MAX_COUNTED else f"more than {_MAX_COUNTED}"
        _, _, command, failures, error = failed[0]
        yield describe(
            TEXTS, "timer_failed", count=count, command=command, failures=failures, error=error
        )


def sweep_problems(report: GroupReport) -> Iterator[Problem]:
    """Yield a problem for the first sweep of each kind that has stopped on an error."""
    first_stopped = {each.kind: each for each in reversed(report.sweeps) if each.fault}
    for kind, sweep in first_stopped.items():
        code = "backfill_stopped" if kind == "backfill" else "schema_work_stopped"
        yield describe(TEXTS, code, done=sweep.done, total=sweep.total, stop=describe_stop(sweep))


def task_problems(tasks: TaskHealth, *, is_leader: bool) -> Iterator[Problem]:
    """Yield the problems of the replicated tasks, which every member sees."""
    counts = tasks.counts
    if counts.held:
        yield describe(TEXTS, "tasks_held", count=counts.waiting)
    for each in counts.functions:
        if each.paused:
            reason = _PAUSE_REASONS[each.paused]
            yield describe(
                TEXTS,
                "task_paused",
                name=each.name,
                function=quote(each.name),
                reason=reason,
                count=each.waiting,
            )
    if task := tasks.suspect:
        yield describe(TEXTS, "task_suspected", name=task.name, count=task.lost_runs)
    if task := tasks.failed:
        sequel = "" if task.queue is None else " Its queue went on without it."
        if task.every_ms:
            sequel = " It is periodic, and has stopped."
        error = _error_class(task)
        yield describe(
            TEXTS, "task_failed", count=counts.failed, name=task.name, error=error, sequel=sequel
        )
    if task := tasks.failed_periodic:
        yield describe(TEXTS, "periodic_task_failed", name=task.name, error=_error_class(task))
    if tasks.unknown and is_leader:
        yield describe(TEXTS, "task_unknown", name=tasks.unknown.name)
    if tasks.overdue and counts.overdue_seconds >= _OVERDUE:
        yield describe(
            TEXTS, "tasks_overdue", name=tasks.overdue.name, minutes=counts.overdue_seconds / 60
        )


def _error_class(task: TaskReport) -> str:
    return task.error.partition(":")[0]


def runner_problems(running: RunningGroup) -> Iterator[Problem]:
    """Yield the problems of the tasks that run on this node."""
    if (runner := running.host.leader.task_runner) is not None:
        for name, count in runner.hung_functions().items():
            yield describe(TEXTS, "task_hung", name=name, count=count)
        for name, path in runner.waiting_functions().items():
            tasks = f"The task {name}"
            yield describe(TEXTS, "task_awaits_code", tasks=tasks, member="this node", file=path)
        if names := runner.delaying_functions():
            yield describe(TEXTS, "task_delays_node", names=", ".join(names))
