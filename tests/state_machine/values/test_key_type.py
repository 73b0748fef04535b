"""Tables and indexes convert each key and bound to the declared type, or the call fails."""

# ruff: noqa: DTZ001 - naive times are keys too

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import make_dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum, Flag, IntEnum, StrEnum
from itertools import product
from typing import Annotated, Any, Final, Literal

import pytest
from pydantic import BaseModel

from mosaik import ConfigError, DuplicateKey, IndexOf, Machine, Table, command
from mosaik.errors import VersionNotInForce
from mosaik.machines.machine.evaluation.declared_types import DeclaredTypes
from mosaik.machines.machine.indexes import declaration
from mosaik.state_machine.values.key_type import KeyType
from mosaik.testing import MachineHarness
from tests.groups.upgrades.releases import attribute, release
from tests.machines.machine.evaluation.replicas import Replicas
from tests.planting import skips


class Status(Enum):
    OPEN = "open"
    SHUT = "shut"


class Kind(StrEnum):
    WEB = "web"


class Level(IntEnum):
    LOW = 1


class Right(Flag):
    READ = 1
    WRITE = 2


class Ticket(BaseModel, use_enum_values=True):
    status: Status = Status.OPEN


DAY: Final = date(2020, 1, 2)
NAIVE: Final = datetime(2020, 1, 2)
AWARE: Final = datetime(2020, 1, 2, tzinfo=UTC)
CONVERTED: Final[list[tuple[Any, Any, Any]]] = [
    (Status, "open", Status.OPEN),
    (Literal[Status.OPEN], "open", Status.OPEN),
    (Status | str, "open", "open"),
    (Kind, "web", Kind.WEB),
    (str, Kind.WEB, "web"),
    (Level, 1, Level.LOW),
    (int, Level.LOW, 1),
    (Right, 3, Right.READ | Right.WRITE),
    (int, True, 1),
    (bool, 1, True),
    (int, 2.0, 2),
    (float, 2, 2.0),
    (Decimal, 0.5, Decimal("0.5")),
    (int | None, None, None),
    (tuple[str, tuple[Status, ...]], ("a", ("shut",)), ("a", (Status.SHUT,))),
    (tuple[Status, int] | tuple[str, int], ("open", 1), ("open", 1)),
]
REFUSED: Final[list[tuple[Any, Any]]] = [
    (Status, "gone"),
    (Status, Kind.WEB),
    (Kind, "fax"),
    (str, Status.OPEN),
    (int, 1.5),
    (int, "1"),
    (int, None),
    (bool, 2),
    (Decimal, 0.1),
    (float, Decimal("0.1")),
    (date, AWARE),
    (datetime, DAY),
    (tuple[str, int], ("a",)),
    (tuple[str, int], ("a", 1, 2)),
    (tuple[str, tuple[date, int]], ("a", (NAIVE, 1))),
]


def each_form(of: Any, check: Callable[[Any], None]) -> None:
    """Check an empty table as a view, as an assigned one, as a copy, and in a machine without a group."""

    def assigned(machine: Any) -> None:
        machine.a = dict[Any, int]()
        check(machine.a)

    Replicas(a=(Table[of, int], {})).changes(lambda it: check(it.a))
    Replicas(a=(Table[of, int], {})).changes(assigned)
    replicas = Replicas(a=(Table[of, int], {}))
    replicas.read(lambda it: check(it.a.copy()))
    check(type(replicas.machine)().a)


@pytest.mark.parametrize(("of", "given", "expected"), CONVERTED, ids=repr)
def test_table_converts_a_key_to_its_type(of: Any, given: Any, expected: Any) -> None:
    def check(table: Any) -> None:
        table[given] = 1
        table[expected] += 1
        assert repr([*table.items()]) == repr([(expected, 2)])
        assert table[given] == 2
        assert [*table.range(start=given)] == [(expected, 2)]
        del table[given]
        assert not table

    each_form(of, check)
    replicas = Replicas(a=(Table[of, int], {}))
    replicas.changes(lambda it: setattr(it, "a", {given: 1}))
    assert repr([*replicas.machine.a]) == repr([expected])
    assert replicas.machine.a[given] == 1


@pytest.mark.parametrize(("of", "given"), REFUSED, ids=repr)
def test_table_refuses_a_key_that_it_cannot_convert(of: Any, given: Any) -> None:
    def check(table: Any) -> None:
        with pytest.raises(TypeError, match="does not fit the type"):
            table[given] = 1
        assert not table

    each_form(of, check)
    with pytest.raises(ConfigError, match="does not fit the type"):
        Replicas(a=(Table[of, int], {given: 1}))


def test_lookup_of_an_impossible_key_misses_only_if_it_is_sorted_among_the_keys() -> None:
    def check(table: Any) -> None:
        table[Kind.WEB, Decimal("0.1")] = 0
        assert not any(key in table for key in (None, ("fax", 1), (Kind.WEB,), (Kind.WEB, None)))
        for key in "web", (1, 1), (Kind.WEB, 0.1):
            with pytest.raises(TypeError, match="does not fit the type"):
                table.get(key)

    each_form(tuple[Kind, Decimal], check)


def test_error_names_the_item_of_a_bound_that_does_not_fit() -> None:
    def check(table: Any) -> None:
        with pytest.raises(TypeError, match="it has str in place of datetime"):
            table.range(prefix=("ann",))

    each_form(tuple[datetime, str], check)


def test_prefix_may_end_in_the_first_items_of_a_tuple_of_fixed_length() -> None:
    def check_fixed(table: Any) -> None:
        table.update({("a", (tenant, (1, 2)), 3): 0 for tenant in ("x", "xy")})
        for inner in ("x",), ("x", ()), ("x", (1,)), ("x", (1, 2)):
            assert [key[1][0] for key, _ in table.range(prefix=("a", inner))] == ["x"]
        with pytest.raises(TypeError, match="goes on after a tuple that is shorter"):
            table.range(prefix=("a", ("x",), 3))

    def check_variadic(table: Any) -> None:
        table.update({(("a",), 1): 0, (("a", "b"), 2): 0})
        assert [*table.range(prefix=(("a",),))] == [((("a",), 1), 0)]

    each_form(tuple[str, tuple[str, tuple[int, int]], int], check_fixed)
    each_form(tuple[tuple[str, ...], int], check_variadic)


def test_range_takes_each_key_of_a_union_of_tuples() -> None:
    def check(table: Any) -> None:
        table.update(dict.fromkeys([("a", 1, 2), ("a", "b", "c"), ("b",)], 0))
        assert [len([*table.range(start=key)]) for key in table] == [3, 2, 1]

    each_form(tuple[str, ...] | tuple[str, int, int], check)


def test_range_fails_where_it_would_skip_times_of_another_kind() -> None:
    def check(table: Any) -> None:
        table.update(dict.fromkeys([("a", AWARE), ("b", AWARE), ("b", NAIVE), ("c", AWARE)], 0))
        assert len([*table.range(start=("a", AWARE))]) == 4
        for bound in AWARE, NAIVE:
            with pytest.raises(TypeError, match=r"where the key \('b', .* has an? \w+ datetime"):
                table.range(start=("b", bound))

    each_form(tuple[str, datetime], check)
    check(Table())


def test_row_of_another_type_fails_a_range_and_can_be_removed() -> None:
    replicas = Replicas(a=(Table[Status, int], {}), b=(Table[str, int], {"open": 1}))
    replicas.changes("self.a, self.b = self.b, {}")
    with pytest.raises(TypeError, match="where the key 'open' has text"):
        replicas.read(lambda it: [*it.a.range(start=Status.OPEN)])
    replicas.changes("value = self.a.pop('open'); self.a['open'] = value")
    assert replicas.read(lambda it: [*it.a.range(start="open")]) == [(Status.OPEN, 1)]


def unconverted(_: KeyType, key: Any) -> Any:
    return key


def indexed(of: Any) -> Replicas:
    row: Any = make_dataclass("Row", [("field", of)])
    index: Any = Annotated[Table[tuple[of, int], int], IndexOf("rows", "field")]
    replicas = Replicas(rows=(dict[int, row], {}), by=(index, {}))
    type(replicas.machine).row = row
    return replicas


def skipped_rows() -> Iterator[tuple[Any, Any]]:
    """Yield each type and value for which an index takes a row, and a range from its lowest key lacks it."""
    lowest: dict[Any, Any] = {int: 0, Decimal: 0, str: "", Status: Status.OPEN, date: date.min}
    values = True, 2.0, Decimal(3), "open", Kind.WEB, Status.SHUT, DAY, NAIVE, AWARE
    for of, value in product(lowest, values):

        def write(machine: Any, value: Any = value) -> None:
            machine.rows[1] = machine.row(value)
            list(machine.by)

        def read(machine: Any, of: Any = of) -> list[Any]:
            return [type(key[0]) for key, _ in machine.by.range(start=(lowest[of],))]

        machine = type(indexed(of).machine)()
        with suppress(TypeError):
            write(machine)
            if read(machine) != [of]:
                yield of, value


def test_index_has_each_row_under_the_declared_type_or_refuses_it() -> None:
    assert not [*skipped_rows()]


def test_unique_index_takes_a_member_and_its_value_for_one_key() -> None:
    class Desk(Machine, name="desk"):
        rows: dict[int, Ticket] = {}
        by: Annotated[Table[Status, int], IndexOf("rows", "status", unique=True)]

        @command
        def add(self, row: Ticket) -> tuple[int, int]:
            self.rows[len(self.rows)] = row
            by: Any = self.by
            return by[Status.OPEN], by["open"]

    harness = MachineHarness(Desk)
    assert harness.execute(Desk.add(Ticket(status=Status.OPEN))) == (0, 0)
    with pytest.raises(DuplicateKey):
        harness.execute(Desk.add(Ticket()))


def test_index_is_refused_if_it_cannot_tell_a_member_from_text() -> None:
    class Mixed(BaseModel, use_enum_values=True):
        status: Status | str

    with pytest.raises(ConfigError, match="use_enum_values makes a member"):

        class Desk(Machine, name="desk"):  # pyright: ignore[reportUnusedClass]
            rows: dict[int, Mixed] = {}
            by: Annotated[Table[Status | str, int], IndexOf("rows", "status", unique=True)]


BY_CENTS: Final = attribute(
    "by: Annotated[Table[tuple[int, str], str], IndexOf('orders', 'cents')]"
)


@pytest.mark.slow
def test_misfit_in_an_indexed_field_fails_also_under_a_leader_that_lacks_the_index() -> None:
    harness: Any = MachineHarness(release(BY_CENTS))
    for code in release(BY_CENTS), release():
        harness.restart(code, rollout=True)
        with pytest.raises(TypeError, match=r"cannot hold orders\['a'\]: the key '7' does not fit"):
            harness.execute(code.run("self.orders['a'] = Order('7')"))


def built_without_conversion(cents: str) -> Any:
    with pytest.MonkeyPatch.context() as patch:
        skips(DeclaredTypes.require).plant(patch)
        patch.setattr(declaration, "text_of", str)
        patch.setattr(KeyType, "key", unconverted)
        harness: Any = MachineHarness(earlier := release(BY_CENTS))
        harness.execute(earlier.run(f"self.orders['a'] = Order({cents})"))
        assert repr(harness.machine.by) == f"Table({{({cents}, 'a'): 'a'}})"
    return harness


def test_index_that_was_built_by_other_rules_is_built_again() -> None:
    harness = built_without_conversion("True")
    harness.restart(release(BY_CENTS))
    assert repr(harness.machine.by) == "Table({(1, 'a'): 'a'})"


def test_row_that_stops_such_a_build_can_be_repaired_by_a_command() -> None:
    harness = built_without_conversion("'7'")
    code = release(BY_CENTS)
    with pytest.raises(TypeError, match=r"cannot hold orders\['a'\]"):
        harness.restart(code)
    with pytest.raises(VersionNotInForce, match="is being built"):
        harness.query(code.read("self.by"))
    harness.execute(code.run("self.orders['a'].cents = 7"))
    harness.upgrade()
    assert harness.machine.by == {(7, "a"): "a"}
