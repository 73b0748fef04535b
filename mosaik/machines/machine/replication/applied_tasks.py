"""`AppliedTasks`, which describes the tasks to an operator, and builds the commands that change them."""

import asyncio
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from mosaik.groups.runtime.machine.task_reports import TaskCounts, TaskHealth, TaskReport
from mosaik.machines.machine.evaluation.runner import Runner
from mosaik.machines.machine.rows.store import MAX_SCHEDULED_BYTES
from mosaik.machines.machine.tasks.commands import (
    BATCH,
    BATCH_BYTES,
    CancelTasks,
    ReleaseTasks,
    RetryTasks,
)
from mosaik.machines.machine.tasks.store import Phase, TaskState, TaskStore, has_had_tasks
from mosaik.state_machine.protocol.error_site import ErrorSite

#: The most failed tasks, and the most running ones, that a status decodes. It is built on the event loop.
_SAMPLE: Final = 100


class AppliedTasks:
    """Lists the applied tasks, and builds an operator's commands for them. It implements `TaskAccess`."""

    def __init__(self, runner: Runner, now_ms: int, *, is_safe_mode: bool) -> None:
        self._rows = runner.rows
        self._store = TaskStore(runner.rows)
        self._declared = runner.definition.tasks
        self._now_ms = now_ms
        self._is_held = is_safe_mode or self._store.is_held

    def reports(self, *, failed: bool) -> Iterator[TaskReport]:
        return map(self._report, self._store.failed() if failed else self._store.all())

    def _report(self, task: TaskState) -> TaskReport:
        site = task.site or ErrorSite("")
        return TaskReport(
            id=task.id,
            name=task.name,
            state=self._state(task),
            due_ms=task.due_ms,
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
        )

    def _state(self, task: TaskState) -> str:
        if task.is_running or task.phase is Phase.FAILED:
            return task.phase.name.lower()
        if task.name not in self._declared:
            return "unknown"
        if self._is_held:
            return "held"
        if task.phase is Phase.BLOCKED:
            return "blocked"
        return "scheduled" if task.due_ms > self._now_ms else "ready"

    def health(self) -> TaskHealth | None:
        store = self._store
        if not (self._declared or has_had_tasks(self._rows) or store.is_held):
            return None
        upcoming = sorted(self._next_in_line(), key=lambda it: it.due_ms)
        due = (it for it in upcoming if it.name in self._declared and it.due_ms < self._now_ms)
        overdue = None if self._is_held else self._first(due)
        running, failed = store.count_running(), store.count_failed()
        counts = TaskCounts(
            waiting=store.count - running - failed,
            running=running,
            failed=failed,
            held=store.is_held,
            overdue_seconds=0.0 if overdue is None else (self._now_ms - overdue.due_ms) / 1000,
            size=store.size,
            max_size=MAX_SCHEDULED_BYTES,
        )
        return TaskHealth(
            counts,
            self._first(sorted(islice(store.failed(), _SAMPLE), key=lambda it: it.queue is None)),
            self._first(it for it in store.periodic() if it.error and it.phase is not Phase.FAILED),
            self._first(it for it in upcoming if it.name not in self._declared),
            overdue,
        )

    def _next_in_line(self) -> Iterator[TaskState]:
        store = self._store
        yield from store.earliest_ready(suspect=False)
        yield from store.earliest_ready(suspect=True)
        for task in islice(store.running(), _SAMPLE):
            if task.queue is not None:
                yield from islice(store.in_queue(task.queue), 1, 2)

    def _first(self, tasks: Iterable[TaskState]) -> TaskReport | None:
        return next(map(self._report, tasks), None)

    async def retries(self, id: str | None) -> list[object]:
        return [RetryTasks(ids) for ids in await self._select(id)]

    async def cancellations(self, id: str | None) -> list[object]:
        return [CancelTasks(ids, only_failed=id is None) for ids in await self._select(id)]

    def release(self) -> list[object]:
        return [ReleaseTasks()] if self._store.is_held else []

    async def _select(self, id: str | None) -> list[list[str]]:
        if id is not None:
            return [] if self._store.find(id) is None else [[id]]
        return await asyncio.to_thread(_failed_batches, TaskStore(self._rows.fork()))


def _failed_batches(store: TaskStore) -> list[list[str]]:
    """Split the ids of the failed tasks so that no entry ends early."""
    batches: list[list[str]] = []
    size = 0
    for task in store.failed():
        if not batches or len(batches[-1]) == BATCH or size >= BATCH_BYTES:
            batches.append([])
            size = 0
        batches[-1].append(task.id)
        size += len(store.call_of(task))
    return batches
