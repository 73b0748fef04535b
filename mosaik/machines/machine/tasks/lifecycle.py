"""The life of a task, as changes of its rows. The leader makes them, and the log holds them as effects.

Theory of operation
-------------------
A task is enqueued by the effects of a command, so it exists exactly if that command is committed.

**A run is committed before it begins.** One entry marks the task as running, with the leader's term and the
number of the run. The leader calls the function when it has applied that entry. So even a run that kills its
process is counted.

**An outcome names its run.** It counts only while the rows show that run. The entry that removes the task
also holds the effects of the command that it returned, which is thus applied exactly once.

**A new leader interrupts the runs of earlier terms**, which makes them due at once. After a transfer of the
leadership that is free. Otherwise the run is *lost*. Lost runs are counted apart from failures, because most
have nothing to do with the task. After two in a row, it is a *suspect*, as are the tasks that ran beside it.
Suspects run one at a time and alone, so only the guilty one loses a third run, and is set aside as failed.
Tasks that are no suspects wait for them only for a limited time, because any task may run for hours.

**A queue** has one task that is ready or running: the earliest. The others are blocked until it has finished
or failed. **A periodic task** always has one occurrence, whose end enqueues the next with a new id.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Final, NamedTuple
from uuid import uuid4

import msgspec

from mosaik.errors import ConfigError
from mosaik.machines.machine.rows.store import MAX_SCHEDULED_BYTES, Change, Rows
from mosaik.machines.machine.tasks.store import SUSPECT_RUNS, Phase, TaskState, TaskStore
from mosaik.schema.calls.names import NAME_FIELD, TASK_PREFIX
from mosaik.state_machine.protocol.error_site import ErrorSite

#: A suspect waits this long, so that a supervisor can restart the members that it may have killed.
_SUSPECT_DELAY_MS: Final = 5000
#: From its due time on, how long a suspect waits for other runs to end, and how long other tasks wait for it.
_DRAIN_MS: Final = 10_000
_ISOLATION_MS: Final = 20_000
#: The characters of an error that are kept, normally and while the tasks exceed their limit.
MAX_ERROR: Final = 1000
_MAX_ERROR_WHEN_FULL: Final = 60
#: A larger backlog gets no further frames. In an outage, they would take the room of new tasks.
_MAX_SIZE_FOR_FRAMES: Final = MAX_SCHEDULED_BYTES // 8
_LOST: Final = (
    "RunLost: the leader vanished during {} runs in a row. The task may kill its process, or block "
    "the event loop"
)


class Enqueue(NamedTuple):
    """A command's request for a task."""

    id: str
    name: str
    call: bytes
    due_ms: int
    key: str | None
    queue: str | None


class Cancel(NamedTuple):
    """A command's request to cancel the tasks with a key."""

    name: str
    key: str


def new_id() -> str:
    """Return a random id. A counter or a log position would repeat after a restore."""
    return str(uuid4())


def requested_changes(
    rows: Rows, requests: Iterable[Enqueue | Cancel], check: Callable[[], None], *, ends_task: bool
) -> list[Change]:
    """Return the changes that a command has asked for, or raise `ConfigError` if they exceed the limit.

    A command that `ends_task` gets twice the room. Its work is done, and a full backlog must drain.
    """
    store = TaskStore(rows)
    limit = max(MAX_SCHEDULED_BYTES * (2 if ends_task else 1), store.size)
    try:
        for request in requests:
            check()
            if request.key is not None:
                _cancel_by_key(store, request.name, request.key, started=False)
            if isinstance(request, Cancel):
                _cancel_by_key(store, request.name, request.key, started=True)
            else:
                id, name, call, due_ms, key, queue = request
                _append(
                    store, TaskState(id, 0, name, Phase.READY, due_ms, due_ms, key, queue), call
                )
        if store.size > limit:
            raise ConfigError(
                f"the pending and failed tasks have reached the limit of {MAX_SCHEDULED_BYTES >> 20} "
                "MiB. See why with `mosaik task list`, and release, retry or cancel them. Pass ids "
                "instead of large arguments"
            )
    finally:
        changes = store.undo()
    return changes


def _cancel_by_key(store: TaskStore, name: str, key: str, *, started: bool) -> None:
    # The last comes first, because the removal of a task changes its successor in a queue.
    for task in reversed(store.with_key(name, key, started=started)):
        cancel(store, task, task.due_ms)


def _append(store: TaskStore, task: TaskState, call: bytes) -> None:
    """Add a task behind all others."""
    is_blocked = task.queue is not None and store.head_of(task.queue) is not None
    phase = Phase.BLOCKED if is_blocked else Phase.READY
    store.add(msgspec.structs.replace(task, place=store.next_place, phase=phase), call)


def _advance_queue(store: TaskStore, queue: str | None) -> None:
    head = None if queue is None else store.head_of(queue)
    if head is not None and head.phase is Phase.BLOCKED:
        store.update(head, phase=Phase.READY)


# -- starting ---------------------------------------------------------------------------------------


def next_start(
    store: TaskStore, slots: Mapping[str, int], now_ms: int
) -> tuple[int, TaskState] | None:
    """Return the task that starts next if no run ends, and from when.

    `slots` says how many tasks of each name may run at once. Any other name waits.
    """

    def earliest(*, suspect: bool) -> TaskState | None:
        ready = store.earliest_ready(suspect=suspect)
        free = (it for it in ready if store.count_running(it.name) < slots.get(it.name, 0))
        return min(free, key=lambda it: (it.due_ms, it.place), default=None)

    if store.is_held:
        return None
    starts: list[tuple[int, TaskState]] = []
    suspect = store.running_suspect() or earliest(suspect=True)
    if suspect is not None and not suspect.is_running:
        starts.append((suspect.due_ms + (_DRAIN_MS if store.count_running() else 0), suspect))
    if (task := earliest(suspect=False)) is not None:
        start_ms = task.due_ms
        if suspect is not None and suspect.due_ms <= max(start_ms, now_ms):
            start_ms = max(start_ms, suspect.due_ms + _ISOLATION_MS)
        starts.append((start_ms, task))
    return min(starts, key=lambda each: each[0], default=None)


def start_next(store: TaskStore, slots: Mapping[str, int], term: int, now_ms: int) -> bool:
    """Start the run of one task. Return False if none is due."""
    upcoming = next_start(store, slots, now_ms)
    if upcoming is None or upcoming[0] > now_ms:
        return False
    task = upcoming[1]
    # The suspects of one crash keep their common due time, and so share one period of isolation.
    since_ms = task.due_ms if task.is_suspect else now_ms
    store.update(task, phase=Phase.RUNNING, due_ms=since_ms, runs=task.runs + 1, term=term)
    return True


# -- ending -----------------------------------------------------------------------------------------


def find_run(store: TaskStore, id: str, run: int) -> TaskState | None:
    """Return a task, unless this run of it has ended or was replaced."""
    task = store.find(id)
    return task if task is not None and task.is_running and task.runs == run else None


def finish(
    store: TaskStore, task: TaskState, now_ms: int, error: str = "", site: ErrorSite | None = None
) -> None:
    """Remove a task. The next occurrence of a periodic one shows the `error`."""
    store.remove(task)
    _advance_queue(store, task.queue)
    if task.every_ms:
        _add_occurrence(store, task.name, task.every_ms, _next_period(task, now_ms), error, site)


def fail(
    store: TaskStore,
    task: TaskState,
    error: str,
    site: ErrorSite | None,
    retry_ms: int | None,
    now_ms: int,
) -> None:
    """End a run that has failed. `retry_ms` is the delay of the next one, or None if there is none."""
    error = error[: MAX_ERROR if store.size <= MAX_SCHEDULED_BYTES else _MAX_ERROR_WHEN_FULL]
    if site is not None and store.size > _MAX_SIZE_FOR_FRAMES:
        site = ErrorSite(site.node, site.index)
    if task.every_ms and (retry_ms is None or now_ms + retry_ms >= _next_period(task, now_ms)):
        finish(store, task, now_ms, error, site)
        return
    phase = Phase.FAILED if retry_ms is None else Phase.READY
    due_ms = now_ms + (retry_ms or 0)
    failures = task.failures + 1
    store.update(
        task, phase=phase, due_ms=due_ms, failures=failures, lost_runs=0, error=error, site=site
    )
    _advance_queue(store, task.queue)


def interrupt(store: TaskStore, task: TaskState, now_ms: int, *, is_lost: bool) -> None:
    """End a run whose leader is gone."""
    lost_runs = task.lost_runs + is_lost
    if task.phase is Phase.CANCELLING:
        finish(store, task, now_ms)
    elif lost_runs < SUSPECT_RUNS:
        # It was first in line once, and must not wait behind a backlog now.
        store.update(task, phase=Phase.READY, due_ms=task.first_due_ms, lost_runs=lost_runs)
    elif lost_runs == SUSPECT_RUNS:
        due_ms = now_ms + _SUSPECT_DELAY_MS
        store.update(task, phase=Phase.READY, due_ms=due_ms, lost_runs=lost_runs)
    else:
        error = _LOST.format(lost_runs)
        store.update(
            task, phase=Phase.FAILED, due_ms=now_ms, lost_runs=lost_runs, error=error, site=None
        )
        _advance_queue(store, task.queue)


def cancel(store: TaskStore, task: TaskState, now_ms: int) -> None:
    """Remove a task, or ask its run to stop. That keeps its slot and its queue until it has."""
    if task.is_running:
        store.update(task, phase=Phase.CANCELLING)
    else:
        finish(store, task, now_ms)


def retry(store: TaskStore, task: TaskState, now_ms: int) -> None:
    """Give a failed task all its attempts again. It has left its queue, so it goes to the end."""
    call = store.call_of(task)
    store.remove(task)
    _append(store, msgspec.structs.replace(task, due_ms=now_ms, failures=0, lost_runs=0), call)


def hold(store: TaskStore, now_ms: int) -> None:
    """Start nothing until an operator allows it, because these rows come from another cluster."""
    store.set_held(is_held=True)
    for task in [*store.running()]:
        interrupt(store, task, now_ms, is_lost=False)


# -- periodic tasks ---------------------------------------------------------------------------------


def changed_periods(store: TaskStore, periods: Mapping[str, int | None]) -> dict[str, int]:
    """Return the periods that the rows lack. It is 0 for a task that is no longer periodic.

    `periods` has every task in force, with None for one that the leader's code lacks.
    """
    stored = {task.name: task.every_ms for task in store.periodic()}
    wanted = {name: periods.get(name, 0) for name in (*stored, *periods)}
    return {name: it for name, it in wanted.items() if it is not None and it != stored.get(name, 0)}


def set_periods(store: TaskStore, periods: Mapping[str, int], now_ms: int) -> None:
    """Apply a result of `changed_periods`."""
    occurrences = {task.name: task for task in store.periodic()}
    for name, every_ms in periods.items():
        task = occurrences.get(name)
        if task is not None and task.runs:
            store.update(task, every_ms=every_ms)
            continue
        if task is not None:
            store.remove(task)
        if every_ms:
            previous_ms = now_ms if task is None else task.first_due_ms - task.every_ms
            error, site = (task.error, task.site) if task else ("", None)
            _add_occurrence(store, name, every_ms, previous_ms + every_ms, error, site)


def _next_period(task: TaskState, now_ms: int) -> int:
    missed = max(0, now_ms - task.first_due_ms) // task.every_ms
    return task.first_due_ms + (missed + 1) * task.every_ms


def _add_occurrence(
    store: TaskStore, name: str, every_ms: int, due_ms: int, error: str, site: ErrorSite | None
) -> None:
    task = TaskState(
        new_id(), 0, name, Phase.READY, due_ms, due_ms, every_ms=every_ms, error=error, site=site
    )
    _append(store, task, msgspec.msgpack.encode({NAME_FIELD: TASK_PREFIX + name}))
