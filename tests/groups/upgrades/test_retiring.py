"""Commands, attributes and fields that a version retires, and state that it does not have yet."""

# The classes of each release are built at run time, as if their module had been edited.
# mypy: disable-error-code="valid-type,name-defined,misc,no-any-return,operator,call-arg,var-annotated"
# pyright: basic, reportInvalidTypeForm=false, reportOperatorIssue=false, reportCallIssue=false
# pyright: reportGeneralTypeIssues=false

import asyncio
import enum
from collections.abc import Callable
from dataclasses import dataclass, make_dataclass
from typing import Annotated, Any, NamedTuple

import attrs
import msgspec
import pydantic
import pytest
from msgspec.structs import replace

from mosaik import Machine, Retired, Since, Table, command, query
from mosaik.errors import (
    CodecError,
    CommandFailed,
    ConfigError,
    GroupMismatch,
    VersionNotInForce,
)
from mosaik.machines.schema.spec import contents_of, with_contents
from mosaik.testing import MachineHarness
from tests.groups.upgrades.support import MANUAL_UPGRADE, start_error
from tests.support.members import SERVING, Members, Settings

EVERYTHING = ("command", "field", "attribute")


def shop(version: int, *deleted: str) -> Any:
    """Version 2 renames `Order.fax` to `phone` and `count` to `placed`, and retires `send_fax`."""

    def old(of: Any) -> Any:
        return Annotated[of, Retired(2)] if version > 1 else of

    @dataclass
    class Order:
        customer: str
        if "field" not in deleted:
            fax: old(str) = ""
        if version > 1:
            phone: Annotated[str, Since(2)] = ""

    class Shop(Machine, name="shop", version=version):
        orders: dict[int, Order] = {}
        last: Order = Order("nobody")
        if "attribute" not in deleted:
            count: old(int) = 0
        if version > 1:
            placed: int = 0

        @command
        def place(self, number: str, as_version: int = 0) -> int:
            if (as_version or self.context.version) == 1:
                self.count += 1
                self.orders[self.count] = Order("ann", fax=number)
                self.last = Order("ann", fax=number)
                return self.count
            self.placed += 1
            self.orders[self.placed] = Order("ann", phone=number)
            return self.placed

        @command
        def remind(self) -> None:
            self.schedule(Shop.send_fax(), after=60, key="reminder")

        if "command" not in deleted:

            @command(retired=2 if version > 1 else None)
            def send_fax(self) -> str:
                return "sent"

        @query
        def phones(self) -> list[str]:
            return [self.last.customer, *(each.phone for each in self.orders.values())]

        def migrate(self, version: int) -> None:
            if version == 2 and not deleted:
                self.placed = self.count
                for order in self.orders.values():
                    order.phone = order.fax

    return Shop


OLD, MARKED, CLEAN = shop(1), shop(2), shop(2, *EVERYTHING)


@pytest.mark.slow
@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_retired_code_is_deleted_in_rolling_upgrades(
    members: Members, has_snapshot: bool
) -> None:
    await members.form(3, machine=OLD, consensus=MANUAL_UPGRADE)
    for member in members:
        group = await member.restart(machine=MARKED)
        await group.execute(MARKED.place("1"))
        assert (await group.execute(MARKED.send_fax(), idempotency_key="a")).result == "sent"
        if has_snapshot:
            await group.snapshot()
    group = members[0].group
    assert await group.upgrade() == 2
    assert (await group.execute(MARKED.send_fax(), idempotency_key="a")).result == "sent"
    with pytest.raises(VersionNotInForce, match="send_fax was retired in version 2"):
        await group.execute(MARKED.send_fax())
    with pytest.raises(CommandFailed, match=r"Shop\.count cannot be stored"):
        await group.execute(MARKED.place("1", as_version=1))
    for number, member in enumerate(members, 4):
        group = await member.restart(machine=CLEAN)
        assert (await group.execute(CLEAN.place("2"))).result == number
    await members.start(machine=CLEAN)
    for member in members:
        assert await member.group.query(CLEAN.phones()) == ["ann", *"111222"]


@pytest.mark.slow
async def test_members_with_and_without_retired_code_restart_together(members: Members) -> None:
    await members.form(2, machine=OLD)
    one, other = members
    for member in members:
        await member.restart(machine=MARKED)
    await one.group.upgrade()
    await members.stop()
    await asyncio.gather(one.start(machine=MARKED), other.start(machine=CLEAN))
    if (await members.leader_first())[0] is one:
        await one.group.transfer_leadership(other.peer)
    with pytest.raises(VersionNotInForce, match=r"send_fax.*retired"):
        await one.group.execute(MARKED.send_fax())
    assert (await one.group.execute(MARKED.place("1"))).result == 1


@pytest.mark.slow
@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize(
    ("deleted", "named"),
    [("field", "Order.fax"), ("attribute", "Shop.count")],
)
async def test_code_that_is_deleted_too_early_is_refused(
    members: Members, deleted: str, named: str, has_snapshot: bool
) -> None:
    member = await members.start(machine=OLD)
    await member.group.execute(OLD.place("1"))
    if has_snapshot:
        await member.group.snapshot()
    await member.stop()
    for version in (1, 2):
        error = await start_error(member, machine=shop(version, deleted))
        assert isinstance(error, GroupMismatch)
        assert named in str(error)
        harness = MachineHarness(OLD)
        harness.execute(OLD.place("1"))
        with pytest.raises(ConfigError, match=named):
            harness.restart(shop(version, deleted))
    assert (await (await member.restart(machine=OLD)).execute(OLD.place("1"))).result == 2


@pytest.mark.parametrize("code", [MARKED, CLEAN], ids=["marked", "clean"])
async def test_old_client_loses_only_the_retired_command(code: Any, members: Members) -> None:
    members.defaults = Settings()
    member = await members.start(SERVING, machine=code)
    async with member.client(OLD()) as client:
        calls = [client.execute(it) for it in (OLD.place("1"), OLD.send_fax(), OLD.place("2"))]
        with pytest.raises(VersionNotInForce, match=r"send_fax.*retired"):
            await calls.pop(1)
        assert [(await each).result for each in calls] == [1, 2]


def test_command_is_not_retired_while_a_timer_has_it() -> None:
    harness = MachineHarness(MARKED, version=1)
    harness.execute(MARKED.remind())
    with pytest.raises(ConfigError, match=r"send_fax.*'reminder'"):
        harness.upgrade()
    harness.advance(60)
    harness.upgrade()
    with pytest.raises(ConfigError, match="cannot be scheduled"):
        harness.execute(MARKED.remind())


@pytest.mark.parametrize("deleted", ["field", "attribute"])
def test_upgrade_from_a_spec_without_a_schema_drops_nothing_unmarked(deleted: str) -> None:
    old, new = (make_dataclass("Entry", [(it, int, 0) for it in names]) for names in ("ab", "a"))
    harness = MachineHarness(OLD if deleted == "attribute" else storing(old, lambda: old(1, 2)))
    code = type(harness.machine)
    harness.execute(code.place("1") if code is OLD else code.store())
    contents = replace(contents_of(harness._spec), schema=None)
    harness._spec = with_contents(harness._spec, contents)
    harness.restart(shop(2, deleted) if code is OLD else storing(new, new, 2))
    with pytest.raises((CodecError, ConfigError), match=r"rows\[0\] holds|count has data"):
        harness.upgrade()


def storing(of: Any, make: Callable[[], Any], version: int = 1) -> Any:
    class Store(Machine, name="store", version=version):
        rows: dict[int, of] = {}

        @command
        def store(self) -> None:
            self.rows[len(self.rows)] = make()

    return Store


Narrow: Any = make_dataclass("Entry", [("a", int)])
Wide: Any = make_dataclass("Entry", [("a", int), ("b", int, 0)])
Other: Any = make_dataclass("Other", [("c", int)])
FEW, MORE = (enum.Enum("Kind", names) for names in ("A", "A B"))


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("old", "new", "fitting", "value", "named"),
    [
        (Narrow, Wide, Wide(1), Wide(1, 2), "Entry.b"),
        (list[Narrow], list[Wide], [Wide(1)], [Wide(1, 2)], "Entry.b"),
        (Narrow, Narrow | Other, Narrow(1), Other(1), "the class Other"),
        (FEW, MORE, MORE(1), MORE(2), "Kind.B"),
    ],
)
def test_command_cannot_store_what_the_version_in_force_lacks(
    old: Any, new: Any, fitting: Any, value: Any, named: str
) -> None:
    before, after = storing(old, list), storing(new, iter([value, fitting, value]).__next__, 2)
    harness = MachineHarness(before)
    harness.restart(after)
    with pytest.raises(VersionNotInForce, match=f"stores {named}"):
        harness.execute(after.store())
    harness.execute(after.store())
    harness.restart(before)
    assert len(harness.machine.rows) == 1
    harness.restart(after)
    harness.upgrade()
    harness.execute(after.store())
    assert harness.machine.rows == {0: fitting, 1: value}


@pytest.mark.parametrize("base", [msgspec.Struct, pydantic.BaseModel, NamedTuple, object])
def test_retired_field_is_removed_from_each_kind_of_record(base: Any) -> None:
    def entry(of: Any) -> Any:
        class Entry(base):
            a: int
            if of is not None:
                b: of = 0

        return attrs.define(Entry) if base is object else Entry

    marked, clean = entry(Annotated[int, Retired(2)]), entry(None)
    code = storing(marked, lambda: marked(a=1, b=2), 2)
    harness = MachineHarness(code, version=1)
    harness.execute(code.store())
    harness.upgrade()
    assert harness.machine.rows == {0: marked(a=1)}
    with pytest.raises(CodecError, match=r"Entry\.b cannot be stored"):
        harness.execute(code.store())
    harness.restart(storing(clean, list, 2))
    assert harness.machine.rows == {0: clean(a=1)}


@pytest.mark.parametrize(
    ("field", "remedy"),
    [
        ((Annotated[int, Retired(2)],), "has no default"),
        ((Annotated[int, Retired(3)], 0), "version=3"),
        ((Annotated[int, Retired(2)] | None, 0), "around the whole type"),
    ],
)
def test_misplaced_mark_is_refused(field: Any, remedy: str) -> None:
    with pytest.raises(ConfigError, match=remedy):
        storing(make_dataclass("Entry", [("a", *field)]), list, 2)


def test_argument_is_retired_only_with_its_command() -> None:
    with pytest.raises(ConfigError, match="with retired=2"):

        class Fax(Machine, name="fax", version=2):
            @command
            def send(self, to: Annotated[str, Retired(2)] = "") -> None: ...


def test_new_field_without_a_default_is_refused() -> None:
    required = make_dataclass("Entry", [("a", int), ("b", int)])
    with pytest.raises(ConfigError, match=r"Entry\.b.*has no default"):
        MachineHarness(storing(Narrow, list)).restart(storing(required, list, 2))


def test_retired_attribute_with_a_large_default_leaves_no_rows() -> None:
    class Seats(storing(int, int), version=2):
        free: Annotated[set[int], Retired(2)] = set(range(5000))

    harness = MachineHarness(Seats)
    harness.restart(storing(int, int, 3))
    harness.upgrade()


def record(name: str, *fields: Any) -> Any:
    return make_dataclass(name, [("a", int), *fields], frozen=True)


LETTERS = enum.Enum("Kind", {"A": "a", "B": "b"})


@pytest.mark.parametrize(
    ("old", "new", "named"),
    [
        (record("Done") | record("Failed"), record("Done") | record("Lost"), "class Failed"),
        (record("Done") | record("Failed"), record("Lost"), "class Done"),
        (Narrow, Other, "Other.a was removed"),
        (LETTERS, enum.Enum("Kind", {"A": "b", "B": "a"}), "Kind.A was changed from 'a'"),
        (LETTERS, enum.Enum("Kind", {"A": "a", "C": "c"}), "Kind.B was removed"),
    ],
)
def test_code_that_would_misread_rows_is_refused(old: Any, new: Any, named: str) -> None:
    with pytest.raises(ConfigError, match=named):
        MachineHarness(storing(old, list, 2)).restart(storing(new, list, 3))


def test_enum_may_change_its_base_unless_it_is_a_key() -> None:
    def counting(key: Any) -> Any:
        class Counts(storing(int, int)):
            counts: dict[key, int] = {}

        return Counts

    texts = enum.StrEnum("Kind", {"A": "a", "B": "b"})
    MachineHarness(storing(LETTERS, list)).restart(storing(texts, list))
    with pytest.raises(ConfigError, match="from Enum to str"):
        MachineHarness(counting(LETTERS)).restart(counting(texts))


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("second", "third", "expected"),
    [
        (Wide, record("Entry", ("b", int, 9)), "Entry(a=1, b=0)"),
        (record("New"), record("New") | record("Alike"), "New(a=1)"),
    ],
)
def test_migrated_row_keeps_its_meaning_under_later_code(
    second: Any, third: Any, expected: str
) -> None:
    code = storing(Narrow, lambda: Narrow(1))
    harness = MachineHarness(code)
    harness.execute(code.store())
    for version, of in enumerate((second, third), 2):
        harness.restart(storing(of, list, version))
        harness.upgrade()
        assert repr(harness.machine.rows[0]) == expected


def test_migration_by_later_code_adds_no_field_that_its_version_lacks() -> None:
    code = storing(Narrow, lambda: Narrow(1))
    harness = MachineHarness(code)
    harness.execute(code.store())
    harness.restart(storing(Wide, list, 3))
    harness.upgrade(2)
    harness.restart(storing(Narrow, list, 2))
    assert harness.machine.rows == {0: Narrow(1)}


@pytest.mark.parametrize("container", [dict, Table])
def test_migration_moves_mutable_values_out_of_a_retired_attribute(container: Any) -> None:
    class Renamed(storing(Narrow, lambda: Narrow(1)), version=2):
        rows: Annotated[dict[int, Narrow], Retired(2)] = {}
        entries: container[int, Narrow] = {}

        def migrate(self, version: int) -> None:
            self.entries = self.rows

    harness = MachineHarness(Renamed, version=1)
    harness.execute(Renamed.store())
    harness.upgrade()
    assert (harness.machine.rows, harness.machine.entries) == ({}, {0: Narrow(1)})


def test_class_is_deleted_with_the_retired_field_that_named_it() -> None:
    marked = record("Entry", ("b", Annotated[Other | None, Retired(2)], None))
    code = storing(marked, lambda: marked(1, Other(2)), 2)
    harness = MachineHarness(code, version=1)
    harness.execute(code.store())
    harness.upgrade()
    harness.restart(storing(Narrow, list, 2))
    assert harness.machine.rows == {0: Narrow(1)}


def test_field_of_a_key_cannot_be_retired() -> None:
    key = record("Key", ("b", Annotated[int, Retired(2)], 0))
    with pytest.raises(ConfigError, match="could merge entries"):
        storing(dict[key, int], list, 2)


@pytest.mark.parametrize("container", [set, frozenset])
@pytest.mark.parametrize("is_nested", [False, True])
def test_field_within_an_item_of_a_set_cannot_be_retired(container: Any, is_nested: bool) -> None:
    def tagged(of: Any) -> Any:
        item = record("Tag", ("b", of, 0))
        return storing(container[record("Outer", ("tag", item)) if is_nested else item], list)

    with pytest.raises(ConfigError, match=r"Tag\.b is retired, .* could merge"):
        MachineHarness(tagged(int)).restart(tagged(Annotated[int, Retired()]))


def test_default_that_becomes_another_class_of_its_union_changes_no_value() -> None:
    opened, closed = record("Open"), record("Closed")

    def door(default: Any) -> Any:
        class Door(storing(int, int)):
            state: opened | closed = default

        return Door

    harness = MachineHarness(door(opened(1)))
    harness.restart(door(closed(1)))
    assert harness.machine.state == opened(1)
