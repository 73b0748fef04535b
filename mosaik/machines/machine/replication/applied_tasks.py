"""`AppliedTasks`, which describes the tasks to an operator, and builds the commands that change them."""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

import msgspec

from mosaik._util.loops import run_in_thread
from mosaik.errors import ConfigError
from mosaik.machines.machine.evaluation.runner import Runner
from mosaik.machines.machine.rows.store import MAX_SCHEDULED_BYTES
from mosaik.machines.machine.tasks.commands import (
    BATCH,
    BATCH_BYTES,
    CancelTasks,
    PauseTasks,
    ReleaseTasks,
    RetryTasks,
)
from mosaik.machines.machine.tasks.lifecycle import replacement_of
from mosaik.machines.machine.tasks.store import Phase, TaskState, TaskStore, has_had_tasks
from mosaik.protocol.reports.tasks import (
    TaskCounts,
    TaskFilter,
    TaskFunctionReport,
    TaskHealth,
    TaskReport,
)
from mosaik.state_machine.protocol.error_site import ErrorSite

#: The most failed tasks, and the most running ones, that a status decodes. It is built on the event loop.
_SAMPLE: Final = 100
_MAX_FUNCTIONS: Final = 256


class AppliedTasks:
    """Lists the tasks in a member's applied state, and builds the commands that retry or cancel them.

    It serves an operator's requests, and implements `TaskAccess`.
    """

    def __init__(self, runner: Runner, now_ms: int, *, is_safe_mode: bool) -> None:
        self._rows = runner.rows
        self._store = TaskStore(runner.rows)
        self._declared = runner.definition.tasks
        self._now_ms = now_ms
        self._is_held = is_safe_mode or self._store.is_held
        self._paused = self._store.paused()

    async def reports(self, wanted: TaskFilter, limit: int) -> list[TaskReport]:
        found = islice(self.matching(TaskStore(self._rows.fork()), wanted), limit)
        return await run_in_thread(lambda: [*map(self._report, found)])

    def matching(self, store: TaskStore, wanted: TaskFilter) -> Iterator[TaskState]:
        """Yield the tasks that the filter `wanted` selects.

        This may read every task, so call it on a copy of the rows and outside the event loop.
        """
        start = 0 if wanted.after is None else wanted.after + 1
        tasks = store.failed() if wanted.state == "failed" and not start else store.all(start)
        if wanted.id is not None:
            tasks = filter(None, [store.find(wanted.id)])
        for task in tasks:
            is_named = wanted.function in (None, task.name) and wanted.key in (None, task.key)
            if is_named and task.position >= start and wanted.state in (None, self.state_of(task)):
                yield task

    def _report(self, task: TaskState) -> TaskReport:
        site = task.site or ErrorSite("")
        return TaskReport(
            id=task.id,
            name=task.name,
            state=self.state_of(task),
            due_ms=task.own_due_ms,
            every_ms=task.every_ms,
            runs=task.runs,
            failures=task.failures,
            lost_runs=task.lost_runs,
            key=task.key,
            queue=task.queue,
            error=task.error,
            error_node=site.node,
            error_index=site.index,
            error_frames=site.frames,
            cron=f"{task.cron.expression} {task.cron.timezone}" if task.cron else "",
            has_returned=task.has_returned,
            cursor=task.position,
        )

    def state_of(self, task: TaskState) -> str:
        """Return a task's state as an operator sees it, such as "paused"; see `TaskReport.state`."""
        if task.is_running or task.phase is Phase.FAILED:
            return task.phase.name.lower()
        if task.name not in self._declared:
            return "unknown"
        if self._is_held:
            return "held"
        if task.name in self._paused:
            return "paused"
        if task.is_suspect:
            return "suspect"
        if task.phase is Phase.BLOCKED or task.awaits_replaced:
            return "blocked"
        return "scheduled" if task.due_ms > self._now_ms else "ready"

    def health(self) -> TaskHealth | None:
        store = self._store
        if not (self._declared or has_had_tasks(self._rows) or store.is_held):
            return None
        upcoming = sorted(self._next_in_line(), key=lambda it: it.due_ms)
        due = (it for it in upcoming if it.name in self._declared and it.due_ms < self._now_ms)
        overdue = (
            None if self._is_held else self._first(it for it in due if it.name not in self._paused)
        )
        running, failed = store.count_running(), store.count_failed()
        counts = TaskCounts(
            waiting=store.count - running - failed,
            running=running,
            failed=failed,
            held=store.is_held,
            overdue_seconds=0.0 if overdue is None else (self._now_ms - overdue.due_ms) / 1000,
            size=store.size,
            max_size=MAX_SCHEDULED_BYTES,
            functions=tuple(self._functions(upcoming)),
        )
        return TaskHealth(
            counts,
            self._first(sorted(islice(store.failed(), _SAMPLE), key=lambda it: it.queue is None)),
            self._first(it for it in store.periodic() if it.error and it.phase is not Phase.FAILED),
            self._first(it for it in upcoming if it.name not in self._declared),
            overdue,
            self._first(it for it in upcoming if self.state_of(it) == "suspect"),
        )

    def _functions(self, upcoming: list[TaskState]) -> Iterator[TaskFunctionReport]:
        store = self._store
        due_ms = {task.name: task.due_ms for task in reversed(upcoming)}
        for name in islice({**self._paused, **self._declared, **due_ms}, _MAX_FUNCTIONS):
            yield TaskFunctionReport(
                name=name,
                waiting=store.count_waiting(name),
                running=store.count_running(name),
                failed=store.count_failed(name),
                overdue_seconds=max(0, self._now_ms - due_ms.get(name, self._now_ms)) / 1000,
                paused=self._paused[name].name.lower() if name in self._paused else "",
            )

    def _next_in_line(self) -> Iterator[TaskState]:
        store = self._store
        yield from store.earliest_ready(suspect=False)
        yield from store.earliest_ready(suspect=True)
        for task in islice(store.running(), _SAMPLE):
            if task.queue is not None:
                yield from islice(store.in_queue(task.queue), 1, 2)
            if (waiting := replacement_of(store, task)) is not None:
                yield msgspec.structs.replace(
                    waiting, due_ms=waiting.own_due_ms, phase=Phase.BLOCKED
                )

    def _first(self, tasks: Iterable[TaskState]) -> TaskReport | None:
        return next(map(self._report, tasks), None)

    async def retries(self, wanted: TaskFilter) -> list[object]:
        return [RetryTasks(ids) for ids in await self._select(wanted)]

    async def cancellations(self, wanted: TaskFilter) -> list[object]:
        only_failed = wanted.state == "failed"
        # Cancel the last tasks first, so that no queue starts a task that a later entry would cancel.
        return [CancelTasks(ids[::-1], only_failed) for ids in reversed(await self._select(wanted))]

    def pause(self, function: str, *, is_paused: bool) -> list[object]:
        if function not in self._paused and not self._store.count_waiting(function):
            self.require_declared(function)
        return [] if is_paused == (function in self._paused) else [PauseTasks(function, is_paused)]

    def require_declared(self, function: str) -> None:
        """Raise `ConfigError` if the code has no task with this name."""
        if function not in self._declared:
            names = ", ".join(sorted(self._declared)) or "none"
            raise ConfigError(f"the machine has no task {function!r}. Its tasks are: {names:.500}")

    def release(self) -> list[object]:
        return [ReleaseTasks()] if self._store.is_held else []

    async def _select(self, wanted: TaskFilter) -> list[list[str]]:
        store = TaskStore(self._rows.fork())
        batches = await run_in_thread(_batches, store, self.matching(store, wanted))
        if wanted.function is not None and not batches:
            self.require_declared(wanted.function)
        return batches


def _batches(store: TaskStore, tasks: Iterable[TaskState]) -> list[list[str]]:
    """Split task ids into batches that each fit the count and byte limits of one log entry."""
    batches: list[list[str]] = []
    size = 0
    for task in tasks:
        if not batches or len(batches[-1]) == BATCH or size >= BATCH_BYTES:
            batches.append([])
            size = 0
        batches[-1].append(task.id)
        size += len(store.call_of(task)) + len(store.command_of(task))
    return batches
