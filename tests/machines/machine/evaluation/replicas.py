"""A leader and a follower of a machine whose commands and queries are the test's own functions."""

import types
from collections.abc import Callable
from typing import Any, ClassVar, Final
from unittest.mock import patch

from mosaik import Local, Machine, command, query
from mosaik.machines import ApplyContext
from mosaik.machines.machine.base import runner_of
from mosaik.machines.machine.evaluation.budget import Budget
from mosaik.machines.machine.evaluation.effects import decode_effects
from mosaik.machines.machine.evaluation.runner import Evaluated, Runner
from mosaik.machines.machine.rows.store import Rows
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.primitives.position import Cursor

CONTEXT: Final = ApplyContext(Cursor(1, 1), 0, bytes(32))
#: A function of the machine, or statements in which it is `self`.
Body = Callable[[Any], Any] | str


class Scripted(Machine, name="scripted", version=2):
    bodies: ClassVar[Local[dict[str, Body]]] = {}

    def perform(self, kind: str) -> Any:
        body = self.bodies.get(kind, "")
        return exec(body, {"self": self}) if isinstance(body, str) else body(self)

    @command
    def write(self) -> Any:
        return self.perform("write")

    @query
    def read(self) -> Any:
        return self.perform("read")

    def migrate(self, version: int) -> None:
        self.perform("migrate")


class Replicas:
    """Each keyword declares an attribute by its type and default. The follower is only rows."""

    def __init__(self, **attributes: tuple[Any, Any]) -> None:
        body = {name: default for name, (_, default) in attributes.items()}
        body["__annotations__"] = {name: of for name, (of, _) in attributes.items()}
        self.machine: Any = types.new_class("It", (Scripted,), {}, lambda it: it.update(body))()
        runner = runner_of(self.machine)
        assert runner is not None
        self.runner: Runner = runner
        self.budget = Budget()
        runner.join(lambda: CONTEXT, lambda: self.budget)
        self.draft = runner.fork()
        self.follower = Rows()

    def run(self, body: Body, call: Any = None, *, room: int = 1 << 24, at: int = 0) -> Evaluated:
        """Evaluate a command, apply it everywhere, and check that all rows agree."""
        Scripted.bodies["write"] = body
        before, context = [*self.runner.rows.snapshot()], CONTEXT._replace(time_ms=at)
        done = self.runner.run(self.draft, call or Scripted.write(), context, self.budget, room)
        assert [*self.runner.rows.snapshot()] == before, "the draft shows in the applied rows"
        late = self.follower.snapshot()
        self.runner.apply(done.effects)
        self.follower.apply(decode_effects(done.encoded).changes)
        assert [*late] == before, "a snapshot shows a later command"
        after = [[*each.snapshot()] for each in (self.draft.rows, self.runner.rows, self.follower)]
        assert after == after[:1] * 3, "the replicas differ"
        assert self.draft.event_revision == self.machine.event_revision
        return done

    def changes(self, body: Body) -> list[Any]:
        done = self.run(body)
        assert done.error is None, repr(done.error)
        return done.effects.changes

    def read(self, body: Body) -> Any:
        Scripted.bodies["read"] = body
        return self.machine.query(Scripted.read())

    def prepare(self, body: Body) -> list[bytes]:
        with patch.dict(Scripted.bodies, migrate=body):
            return self.runner.prepare(self.runner.fork(), CONTEXT, MachineSpec(2), self.budget)

    def restore(self, source: "Replicas") -> None:
        self.machine.restore([*source.machine.snapshot()])
        self.draft = self.runner.fork()
        if source is not self:
            self.follower = self.runner.rows.fork()
