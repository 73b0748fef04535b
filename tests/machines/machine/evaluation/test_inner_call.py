"""A command that another one calls is undone if it raises. `tests/machines/machine/programs` has more."""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass
from typing import Any

import attrs
import msgspec
import pydantic
import pytest

from mosaik import Machine, Rejected, Table, command, query
from mosaik.errors import CodecError, ConfigError
from mosaik.machines.machine.views.savepoint import Savepoint
from mosaik.testing import MachineHarness
from tests.machines.machine.evaluation.replicas import Replicas, Scripted
from tests.machines.machine.programs.steps import Gauge
from tests.planting import wraps


@dataclass
class Plain:
    number: int = 1


@dataclass
class Other:
    number: int = 1


@attrs.define
class Slotted:
    number: int = 1


class Packed(msgspec.Struct):
    number: int = 1


class Checked(pydantic.BaseModel):
    number: int = 1


class Nested(Machine, name="nested"):
    rows: dict[int, Plain] = {}
    gauge: Gauge = Gauge(0)

    @command
    def fill(self, count: int) -> None:
        self.rows = {key: Plain() for key in range(count)}

    @command
    def change(self, value: Any, statement: str) -> None:
        exec(statement, {"self": self, "it": value, "Other": Other})
        raise Rejected("inner", self.rows.get(0))

    @command
    def perform(self, statement: str) -> Any:
        names: dict[str, Any] = {**globals(), "self": self}
        exec(statement, names)
        return names.get("result")

    @command
    def increment(self, key: int) -> None:
        self.rows[key].number += 1

    @query
    def ask(self) -> None:
        self.increment(0)


def attempt(machine: Nested, value: Any, statement: str) -> None:
    with suppress(Rejected):
        machine.change(value, statement)


@pytest.mark.parametrize(
    ("value", "statement"),
    [
        (Plain(), "del it.number; it.extra = 2"),
        (Slotted(), "del it.number"),
        (Packed(), "it.number = 2"),
        (Checked(), "it.number = 2"),
        ([Plain(), Plain(), Plain()], "it[1].number = 2; it.pop().extra = 3"),
        ({key: Slotted() for key in "abc"}, "del it['a'].number; it['b'].number = 2"),
        ([Packed(), Packed(), Packed()], "it[1].number = 2"),
        ([Checked(), Checked(), Checked()], "it[1].number = 2"),
        (([1], {2}), "it[0].clear(); it[1].add(3)"),
        (bytearray(b"a"), "it += b'b'"),
        (deque[int]([1, 2], maxlen=2), "it.append(3)"),
        (OrderedDict[str, int](a=1, b=2), "it.move_to_end('a')"),
        (defaultdict[int, int](int), "it[1]; it.default_factory = None"),
        (Counter(["a", "a", "b"]), "it.subtract('abc')"),
        (Table[int, list[int]]({1: [2]}), "it[1].append(3); it[0] = []"),
    ],
)
def test_argument_of_a_rejected_inner_call_is_restored_in_place(value: Any, statement: str) -> None:
    before = deepcopy(value)
    machine = MachineHarness(Nested)
    globals()["given"] = value
    machine.execute(Nested.perform(f"attempt(self, given, {statement!r})"))
    assert (value, repr(value)) == (before, repr(before))
    assert getattr(value, "__dict__", None) == getattr(before, "__dict__", None)


@pytest.mark.parametrize(
    ("value", "statement", "message"),
    [
        ("0", "self.gauge.level = 1", "modified a Gauge in place"),
        ("lambda: 0", "it()", "was given a function"),
        ("Plain()", "it.__class__ = Other", "changed the class of a Plain"),
    ],
)
def test_inner_call_that_cannot_be_undone_fails_only_a_caller_that_catches_its_error(
    value: str, statement: str, message: str
) -> None:
    machine = MachineHarness(Nested)
    with pytest.raises(Rejected, match="inner"):
        machine.execute(Nested.perform(f"self.change({value}, {statement!r})"))
    for then in ("pass", "raise Rejected"):
        with pytest.raises(CodecError, match=f"Nested.change was caught.*{message}"):
            machine.execute(Nested.perform(f"attempt(self, {value}, {statement!r}); {then}"))
    assert machine.machine.gauge == Gauge(0)


def test_rejection_of_an_inner_call_keeps_the_values_with_which_it_was_raised() -> None:
    machine = MachineHarness(Nested)
    machine.execute(Nested.fill(1))
    with pytest.raises(Rejected) as raised:
        machine.execute(Nested.perform("self.change(0, 'self.rows[0].number = 7')"))
    assert raised.value.args == ("inner", Plain(7))


def test_loop_over_many_leaves_continues_after_an_inner_call_that_emptied_them() -> None:
    machine = MachineHarness(Nested)
    machine.execute(Nested.fill(600))
    empty = "for key in range(300): del self.rows[key]"
    body = f"result = [key for key in self.rows if key != 400 or not attempt(self, 0, {empty!r})]"
    assert machine.execute(Nested.perform(body)) == [*range(600)]


def test_inner_call_remembers_only_what_it_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    sizes: list[int] = []

    def measured(watch: Callable[..., None]) -> Callable[..., None]:
        def measure(savepoint: Savepoint, value: Any) -> None:
            watch(savepoint, value)
            sizes.append(len(savepoint.steps))

        return measure

    wraps(Savepoint.watch, measured).plant(monkeypatch)
    machine = MachineHarness(Nested)
    machine.execute(Nested.fill(50))
    machine.execute(Nested.increment(0))
    assert not sizes
    machine.execute(Nested.perform("for key in range(50): self.increment(key)"))
    assert max(sizes) == 1


def test_command_that_a_migration_calls_is_undone() -> None:
    replicas = Replicas(a=(list[int], []))
    Scripted.bodies["write"] = "self.a.append(1); 1 / 0"

    def migrate(machine: Any) -> None:
        with suppress(ZeroDivisionError):
            machine.write()
        assert machine.a == []

    replicas.prepare(migrate)


def test_command_that_a_query_calls_is_refused() -> None:
    with pytest.raises(ConfigError, match=r"a query called the command Nested\.increment"):
        MachineHarness(Nested).query(Nested.ask())


def test_instance_that_has_not_joined_undoes_nothing() -> None:
    attempt(machine := Nested(), 0, "self.rows[1] = None")
    assert [*machine.rows] == [1]
