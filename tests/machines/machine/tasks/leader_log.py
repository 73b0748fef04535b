"""One log of a machine with tasks, for a test that takes the part of the leader."""

import msgspec

from mosaik import Cursor
from mosaik.machines import ApplyContext
from mosaik.machines.machine.base import runner_of
from mosaik.machines.machine.evaluation.budget import Budget
from mosaik.machines.machine.evaluation.effects import decode_effects
from mosaik.machines.machine.tasks.commands import AdoptTasks, FailRun, FinishRun, StartTasks
from mosaik.machines.machine.tasks.cron import Cron
from mosaik.machines.machine.tasks.store import TaskState, TaskStore
from tests.machines.machine.tasks.support import Office


class Log:
    """A leader's draft and the applied state, which must stay equal."""

    def __init__(self, machine: type[Office] = Office) -> None:
        self.machine = machine()
        runner = runner_of(self.machine)
        assert runner is not None
        self.runner = runner
        self.term = 1
        self.time_ms = 0
        self.draft = runner.fork()
        runner.join(self._context, Budget)

    def _context(self) -> ApplyContext:
        return ApplyContext(Cursor(self.term, 1), self.time_ms, bytes(32))

    def append(self, command: object, room: int = 1 << 20) -> BaseException | None:
        _, encoded, error = self.runner.run(self.draft, command, self._context(), Budget(), room)
        self.runner.apply(decode_effects(encoded))
        assert [*self.draft.rows.snapshot()] == [*self.runner.rows.snapshot()]
        return error

    @property
    def tasks(self) -> dict[str, TaskState]:
        store = TaskStore(self.runner.rows)
        calls = ((msgspec.msgpack.decode(store.call_of(it)), it) for it in store.all())
        return {call.get("label", "tick"): task for call, task in calls}

    def start(self, after: float = 0, **slots: int) -> list[str]:
        """Start what is due after some seconds, and name all that runs."""
        self.time_ms += round(after * 1000)
        self.append(StartTasks(self.term, slots or {"job": 9, "chore": 9, "tick": 9}))
        return [label for label, task in self.tasks.items() if task.is_running]

    def success(self, label: str) -> FinishRun:
        task = self.tasks[label]
        return FinishRun(task.id, task.runs, msgspec.msgpack.encode(Office.done(label)))

    def finish(self, label: str) -> None:
        self.append(self.success(label))

    def fail(self, label: str, retry_ms: int | None) -> None:
        self.append(FailRun(self.tasks[label].id, self.tasks[label].runs, "OSError: x", retry_ms))

    def elect(self, *, is_handover: bool = False, **periods: int | Cron) -> None:
        self.term += 1
        self.append(AdoptTasks(self.term, is_handover, periods))
