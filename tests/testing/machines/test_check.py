"""`check_machine` finds each kind of bug, reports code that reproduces it, and passes correct machines."""

import sys
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Flag
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from uuid import UUID

import msgspec
import pytest
from pydantic import AwareDatetime, BaseModel, Field

from mosaik import Digest, Machine, Since, command, query
from mosaik.errors import ConfigError
from mosaik.testing import MachineHarness, check_machine
from mosaik.testing.machines import search
from mosaik.testing.machines.values import Source
from tests.testing.machines import specimens
from tests.testing.machines.reports import code_in, report_of
from tests.testing.machines.specimens import Jobs, each_job_is_in_one_place


@pytest.mark.slow
@pytest.mark.parametrize(
    ("factory", "problem", "last_step"),
    [
        (specimens.NaiveDatetime, "offset-naive and offset-aware", "Jobs.claim()"),
        (specimens.NotANumber, "InvalidOperation", "NaN"),
        (specimens.ChangeInQuery, "a query modified ChangeInQuery.waiting", "Jobs.job(id='job-"),
        (specimens.SharedList, "one object is in both", "Jobs.add("),
        (specimens.Duplicate, "the invariant does not hold", ""),
        (specimens.BrokenTimer, "RuntimeError: fired", "7200.0"),
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
def test_check_finds_bug_and_reports_code_that_reproduces_it(
    factory: type[Jobs], problem: str, last_step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search, "_SHRINK_RUNS", 0)  # Simpler values cost most of the time.
    report = report_of(factory, invariant=each_job_is_in_one_place)
    assert problem in report
    steps = [line for line in code_in(report).splitlines() if line.startswith("    ")]
    assert last_step in steps[-1]
    assert len(steps) <= 6
    with pytest.raises(AssertionError, match=problem):
        exec(code_in(report), {})


class Total(Machine, name="total"):
    total: int = 0

    @command
    def add(self, amount: int, note: str) -> None:
        self.total += amount


@pytest.mark.slow
def test_report_has_the_simplest_values_and_is_the_same_each_time() -> None:
    def is_small(machine: Total) -> bool:
        return machine.total < 7

    first, second = (report_of(Total, invariant=is_small) for _ in range(2))
    assert first == second
    assert "steps = [\n    Total.add(amount=7, note='a'),\n]" in first


class Access(Flag):
    READ = 1
    WRITE = 2


class Order(BaseModel):
    code: str = Field(pattern=r"^[A-Z]{3}$", alias="Code")
    count: int = Field(ge=5000, le=5002)
    at: AwareDatetime


class Point(NamedTuple):
    x: float
    label: bytes


class Period(TypedDict):
    start: date
    length: timedelta


@dataclass
class Chain:
    at: time
    next: Chain | None = None


class Everyday(Machine, name="everyday"):
    @command
    def records(self, order: Order, point: Point, period: Period, chain: Chain) -> Order:
        return order

    @command
    def others(
        self,
        anything: Any,
        *,
        ids: dict[str, tuple[UUID, Digest]],
        mode: Literal["a", 3] | None,
        access: set[Access],
        text: Annotated[str, msgspec.Meta(min_length=30)],
    ) -> None:
        pass


@pytest.mark.campaign
@pytest.mark.parametrize(
    "factory",
    [Jobs, Everyday, specimens.ChangeBeforeRejection, specimens.HashOrder, specimens.WallClock],
)
def test_check_passes_a_correct_machine_without_a_warning(factory: type[Machine]) -> None:
    check_machine(factory, examples=15)


def test_source_of_a_value_evaluates_to_it() -> None:
    now = datetime(2020, 1, 2, tzinfo=UTC)
    value = [
        Order(Code="ABC", count=5000, at=now),
        {"a": (Point(float("-inf"), b"\0"), UUID(int=1), Digest("a"), Decimal("-0.10"))},
        Chain(time(1, tzinfo=UTC), Chain(time(2))),
        (Access.READ, Access.READ | Access.WRITE, frozenset({now.date()}), timedelta(1), None),
    ]
    source, names = Source(), dict[str, Any]()
    text = source.of(value)
    exec("\n".join([*source.imports, f"value = {text}"]), names)
    assert repr(names["value"]) == repr(value)


@pytest.mark.slow
def test_check_warns_about_what_it_could_not_check() -> None:
    @dataclass
    class Secret:
        word: str

        def __post_init__(self) -> None:
            raise ValueError("not the word")

    class Local(Machine, name="local"):
        @command
        def enter(self, secret: Secret) -> None:
            pass

    with pytest.warns(UserWarning, match="check_machine") as caught:
        check_machine(Local, examples=5)
    (arguments,) = (str(each.message) for each in caught)
    assert "no valid Local.enter (not the word)" in arguments


@pytest.mark.slow
def test_check_interrupts_a_command_that_loops(monkeypatch: pytest.MonkeyPatch) -> None:
    class Spin(Machine, name="spin"):
        @command
        def spin(self) -> None:
            while True:
                pass

    monkeypatch.setattr(search, "_STEP_SECONDS", 0.05)
    assert "TimeoutError" in report_of(Spin, examples=[Spin.spin()])


@pytest.mark.parametrize("factory", [Total(), dict])
def test_check_refuses_what_does_not_create_a_machine(factory: Any) -> None:
    with pytest.raises(ConfigError, match="takes the class of a Machine"):
        check_machine(factory)


def test_check_without_hypothesis_names_the_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "hypothesis", None)
    monkeypatch.delitem(sys.modules, search.__name__)
    with pytest.raises(ConfigError, match=r"needs hypothesis.*mosaik-raft\[testing\]"):
        check_machine(Total)


class Careless(Machine, name="careless"):
    names: dict[str, int] = {}

    @command
    def announce(self) -> None:
        self.emit("key", object())

    @query
    def view(self) -> Any:
        return range(len(self.names))


@pytest.mark.slow
def test_check_finds_an_event_that_cannot_be_encoded() -> None:
    assert "cannot be saved" in report_of(Careless, examples=[Careless.announce()])


def test_check_finds_a_result_of_a_machine_that_no_client_can_get() -> None:
    assert "a range is not supported" in report_of(Careless, examples=[Careless.view()])


class Note(BaseModel):
    text: Annotated[str, Since(2)] = ""


def test_later_field_that_is_set_to_its_default_is_no_difference_after_a_restore() -> None:
    class Notes(Machine, name="notes", version=2):
        notes: list[Note] = []

        @command
        def add(self) -> None:
            self.notes.append(Note(text=""))

    harness = MachineHarness(Notes)
    harness.execute(Notes.add())
    harness.execute(Notes.add())
