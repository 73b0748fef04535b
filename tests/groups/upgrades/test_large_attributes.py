"""Changes of the schema on attributes that are too large for commands to wait for."""

import asyncio
from collections import deque
from typing import Any

import msgspec
import pytest

from mosaik.errors import ConfigError, DuplicateKey, VersionNotInForce
from mosaik.machines.machine.inspection.attributes import Attributes
from mosaik.machines.machine.replication.leader.readiness import Readiness
from mosaik.services.status.build import build_report
from mosaik.testing import MachineHarness
from tests.groups.upgrades import member_calls as group
from tests.groups.upgrades.harness_calls import Harness, read, run
from tests.groups.upgrades.releases import (
    Edit,
    attribute,
    backfill,
    field,
    migration,
    release,
    version,
)
from tests.groups.upgrades.support import MANUAL_UPGRADE, record_without_sweeping
from tests.support.members import Member, Members
from tests.support.probes import machine_host_of, replica_of
from tests.waiting import until

ROWS = 600
FILL = f"for it in range({ROWS}): self.orders[str(it)] = Order(cents=it, fax='secret')"
FAX, WIDE_FAX = field("fax: str = ''"), field("fax: str | None = ''")
RETIRED = field("fax: Annotated[str, Retired()] = ''")
UNIQUE = attribute("by: Annotated[Table[int, str], IndexOf('orders', 'cents', unique=True)]")
MODEL = "@dataclass\nclass Order", "import pydantic\nclass Order(pydantic.BaseModel, extra='allow')"
ORDERED = ("import deque", "import OrderedDict"), ("Order] = {}", "Order] = OrderedDict()")


def filled(*changes: Edit) -> Harness:
    harness: Harness = MachineHarness(release(*changes))
    run(harness, FILL)
    return harness


def secrets_in(harness: Harness) -> int:
    return b"".join(harness.machine.snapshot()).count(b"secret")


@pytest.mark.slow_variants
@pytest.mark.parametrize("kind", [ORDERED, (*ORDERED, MODEL)])
def test_retired_values_are_hidden_at_once_and_deleted_in_slices(kind: tuple[Edit, ...]) -> None:
    harness = filled(FAX, *kind)
    record_without_sweeping(harness, release(RETIRED, *kind))
    harness.run_backfills(rows=100)
    assert secrets_in(harness) == ROWS - 100
    assert read(harness, "{it.fax for it in self.orders.values()}") == "{''}"
    run(harness, "self.orders['300'].cents = -1; self.orders.move_to_end('400', last=False)")
    for without_mark in (), (FAX,):
        with pytest.raises(ConfigError, match=r"Order\.fax are still being deleted"):
            harness.restart(release(*without_mark, *kind))
    harness.restart()
    assert not secrets_in(harness)
    harness.restart(release(*kind))
    assert read(harness, "self.orders['300'].cents, self.orders['400'].cents") == "(-1, 400)"


def test_retired_value_that_was_stored_as_an_extra_field_is_deleted() -> None:
    harness = filled(MODEL)
    harness.restart(release(FAX, MODEL))
    assert secrets_in(harness) == ROWS
    harness.restart(release(RETIRED, MODEL))
    assert not secrets_in(harness)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [(), (MODEL,)])
def test_state_tools_hide_a_retired_value_before_it_is_deleted(kind: tuple[Edit, ...]) -> None:
    harness: Any = filled(FAX, field("phone: str = 'kept'"), *kind)
    retired = field("old: Annotated[str, StoredAs('fax'), Retired()] = ''")
    renamed = field("fax: Annotated[str, StoredAs('phone')] = 'kept'")
    record_without_sweeping(harness, release(retired, renamed, *kind))
    attributes = Attributes(harness._runner.rows, harness._spec)
    *_, (_, _, cell) = attributes.elements("orders")
    assert attributes.decoders("orders")[1](cell).fields == {"cents": ROWS - 1, "fax": "kept"}


def test_move_of_an_attribute_is_refused_until_its_retired_values_are_deleted() -> None:
    archive = attribute("archive: dict[str, Order] = {}")
    harness, move = filled(FAX, archive), "self.archive, self.orders = self.orders, {}"
    record_without_sweeping(harness, release(RETIRED, archive))
    with pytest.raises(VersionNotInForce, match=r"moves Shop\.orders.*Try again later"):
        run(harness, move)
    harness.run_backfills()
    run(harness, move)
    assert not secrets_in(harness)


@pytest.mark.slow
def test_backfill_waits_for_the_index_of_its_own_release() -> None:
    harness, start = filled(FAX), migration("self.context.start(Shop.each(), key='k')")
    reading = backfill("row.fax += self.by[row.cents]")
    harness.restart(release(FAX, UNIQUE, version(2), reading, start))
    harness.upgrade()
    harness.run_backfills()
    assert all(it.fax == f"secret{key}" for key, it in harness.machine.orders.items())


def checked(harness: Any, new: Any) -> Any:
    """Restart with narrower code, and return a check that has passed over the present rows."""
    harness.restart(new, rollout=True)
    runner = harness._runner
    check = runner.row_check(runner.rows, harness._next_spec(1))
    deque(check.start(runner.rows), 0)
    assert check.done == check.total == ROWS
    return check


@pytest.mark.slow
def test_check_finds_a_wide_value_that_was_stored_behind_it() -> None:
    harness: Any = filled(WIDE_FAX)
    check = checked(harness, release(FAX))
    harness.restart(release(WIDE_FAX), rollout=True)  # Only the wider code can store it.
    run(harness, "self.orders['7'] = Order(7, None)")
    with pytest.raises(ConfigError, match=r"orders\['7'\] holds None"):
        check.finish(harness._runner.rows, int)


def test_commands_wait_only_for_the_rows_that_changed_during_the_check() -> None:
    harness: Any = filled(WIDE_FAX)
    check, visits = checked(harness, release(FAX)), list[None]()
    run(harness, "self.orders['7'].cents = self.orders['500'].cents = 1")
    assert check.finish(harness._runner.rows, lambda: visits.append(None)) == ({"orders"}, [])
    assert len(visits) == 2


def test_check_counts_a_recorded_default_as_a_stored_value() -> None:
    harness = filled(FAX)
    harness.restart(release(FAX, field("note: str | None = None")))
    with pytest.raises(ConfigError, match=r"orders\['0'\] holds None in Order\.note"):
        harness.restart(release(FAX, field("note: str = 'new'")))


def test_field_that_a_spec_without_a_schema_has_stored_is_not_dropped() -> None:
    harness: Harness = MachineHarness(release(FAX, version(2)), version=1)
    run(harness, FILL)
    harness.restart(release(version(2)))
    with pytest.raises(ConfigError, match=r"orders\['0'\] holds a value"):
        harness.upgrade()


def test_index_stays_as_it_is_if_it_cannot_become_unique() -> None:
    plain = attribute("by: Annotated[Table[tuple[int, str], str], IndexOf('orders', 'cents')]")
    harness = filled(FAX, plain)
    run(harness, "self.orders['400'].cents = 3")
    with pytest.raises(DuplicateKey):
        harness.restart(release(FAX, UNIQUE))
    harness.restart(release(FAX, plain), rollout=True)
    assert read(harness, "len(self.by)") == str(ROWS)


@pytest.mark.slow
@pytest.mark.parametrize("removal", [(), (UNIQUE, ("'cents'", "'tax'"))])
def test_unfinished_index_leaves_nothing_if_it_is_removed_or_changed(removal: Any) -> None:
    fields = FAX, field("tax: int | None = None")
    harness = filled(*fields)
    record_without_sweeping(harness, release(*fields, UNIQUE))
    harness.run_backfills(rows=100)
    harness.restart(release(*fields, *removal))
    assert "by" not in harness.machine._mosaik_runner.rows.heads


@pytest.mark.slow
@pytest.mark.parametrize("reading", ["pass", "assert self.by[599] == '599'"])
def test_migration_maintains_an_unfinished_index_or_completes_it_to_read_it(reading: str) -> None:
    harness = filled(FAX)
    record_without_sweeping(harness, release(FAX, UNIQUE))
    harness.run_backfills(rows=100)
    step = migration(f"self.orders['1'].cents = -1; {reading}; self.orders['500'].cents = -2")
    harness.restart(release(FAX, UNIQUE, version(2), step), rollout=True)
    harness.upgrade()
    assert harness.machine.by == {it.cents: key for key, it in harness.machine.orders.items()}


async def filled_node(members: Members, *changes: Edit) -> Member:
    member = await members.start(machine=release(*changes))
    for start in range(0, ROWS, 100):
        await group.run(member, FILL.replace(str(ROWS), f"{start}, {start + 100}"))
    return member


def shows_only_operators(member: Member, key: str) -> bool:
    reports = (build_report(replica_of(member.group), is_public=each) for each in (False, True))
    return [repr(key).encode() in msgspec.json.encode(each) for each in reports] == [True, False]


async def test_duplicate_stops_only_the_index_until_a_command_removes_it(members: Members) -> None:
    member = await filled_node(members, FAX)
    await group.run(member, "self.orders['400'].cents = 3")
    await member.restart(machine=release(FAX, UNIQUE, attribute("new: int = 0")))
    with pytest.raises(VersionNotInForce, match="the rows '3' and '400' have the same value"):
        await member.group.upgrade()
    report = await member.group.inspect()
    assert [(it.kind, it.name, it.done) for it in report.sweeps] == [("index", "by", 400)]
    assert "schema_work_stopped" in [it.code for it in report.problems]
    assert shows_only_operators(member, "400")
    with pytest.raises(VersionNotInForce, match=r"being built \(400 of 600 rows"):
        await group.read(member, "self.by")
    with pytest.raises(ConfigError, match="mosaik's own"):
        await member.group.timers.cancel("@index by")
    await group.run(member, "self.cancel('@index by'); self.new = self.orders['400'].cents = 400")
    await member.group.upgrade()
    assert await group.read(member, "len(self.by)") == str(ROWS)
    with pytest.raises(DuplicateKey):
        await group.run(member, "self.orders['599'].cents = 3")


async def test_commands_go_on_while_the_leader_checks_the_rows(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await filled_node(members, WIDE_FAX)
    await group.run(member, "self.orders['7'] = Order(7, fax=None)")
    with monkeypatch.context() as patch:
        patch.setattr(Readiness, "_run_slice", Readiness._schedule)  # The check does not advance.
        await member.restart(machine=release(FAX, field("tax: int = 7")), consensus=MANUAL_UPGRADE)
        upgrade = asyncio.create_task(member.group.upgrade())
        await until(lambda: machine_host_of(member.group).activation.obstacle is not None)
        await group.run(member, "self.orders['8'] = Order(-8)")
        report = await member.group.inspect()
        assert report.pending_reason == "the leader is checking the rows"
        assert [(it.kind, it.total) for it in report.sweeps] == [("check", ROWS)]
    for attempt in upgrade, member.group.upgrade():
        with pytest.raises(VersionNotInForce, match=r"orders\['7'\] holds None"):
            await attempt
    assert shows_only_operators(member, "7")
    await group.run(member, "del self.orders['7']")
    await member.group.upgrade()
    assert not (await member.group.inspect()).pending_changes


@pytest.mark.slow
async def test_error_in_the_check_fails_the_upgrade_and_not_the_leader(members: Members) -> None:
    tag = "class Plan", "@dataclass(frozen=True)\nclass Tag:\n    size: int\n\nclass Plan"
    tags = FAX, tag, field("tags: dict[Tag, int] | None = None")
    plain = attribute("by: Annotated[Table[tuple[int, str], str], IndexOf('orders', 'cents')]")
    member = await filled_node(members, *tags, plain)
    await group.run(member, "self.orders['5'].tags = {Tag(0): 1}")
    faulty = "size: int", "size: int\n    def __hash__(self): return 1 // self.size"
    await member.restart(machine=release(*tags, UNIQUE, faulty))
    with pytest.raises(VersionNotInForce, match="ZeroDivisionError"):
        await member.group.upgrade()
    await group.run(member, "self.limit = 3")


@pytest.mark.slow
@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_stopped_backfill_holds_up_a_version_until_an_operator_acts(
    members: Members, is_cancelled: bool
) -> None:
    dividing = backfill("row.fax = str(1 / (row.cents - 50))")
    member = await filled_node(members, FAX, dividing)
    await group.run(member, "self.context.start(Shop.each(), key='k')")
    await member.restart(machine=release(FAX, dividing, version(2)))
    with pytest.raises(VersionNotInForce, match=r"ZeroDivisionError at Shop\.orders\['50'\]"):
        await member.group.upgrade()
    assert "backfill_stopped" in [it.code for it in (await member.group.inspect()).problems]
    assert shows_only_operators(member, "50")
    assert await member.group.timers.retry("k")
    assert not await member.group.timers.retry("other")
    if is_cancelled:
        assert await member.group.timers.cancel("k")
    else:
        await group.run(member, "del self.orders['50']")
        await member.group.timers.retry("k")
    await member.group.when().machine_version(2)
    untouched = await group.read(member, "sum(it.fax == 'secret' for it in self.orders.values())")
    assert untouched == str(ROWS - 50 if is_cancelled else 0)
