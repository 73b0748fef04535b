"""Adding, changing and removing an index of a group that has data."""

from typing import Any

import pytest

from mosaik.errors import ConfigError, DuplicateKey, QueryOffline, VersionNotInForce
from mosaik.groups import Consistency
from mosaik.testing import MachineHarness
from tests.groups.upgrades.additions import OLD
from tests.groups.upgrades.indexes import TWINS
from tests.groups.upgrades.member_calls import lead, read, run
from tests.groups.upgrades.releases import Edit, attribute, field, migration, release, version
from tests.support.members import Members

MARK = "IndexOf('orders', 'cents', unique=True)"


def index(marks: str = MARK) -> Edit:
    return attribute(f"by: Annotated[Table[int, str], {marks}]")


INDEXED = release(index())


@pytest.mark.slow
async def test_duplicate_leaves_the_old_schema_in_force_until_it_is_removed(
    members: Members,
) -> None:
    member = await members.start(machine=OLD)
    await run(member, TWINS)
    await member.restart(machine=INDEXED)
    with pytest.raises(VersionNotInForce, match=r"orders\['a'\] and orders\['b'\] both have 1"):
        await member.group.upgrade()
    assert "schema_failed" in [it.code for it in (await member.group.inspect()).problems]
    with pytest.raises(VersionNotInForce, match=r"reads the index Shop\.by"):
        await read(member, "self.by")
    await member.restart(machine=OLD)
    await member.restart(machine=INDEXED)
    await run(member, "self.orders['b'].cents = 2")
    await member.group.upgrade()
    assert await read(member, "self.by") == "Table({1: 'a', 2: 'b'})"
    with pytest.raises(DuplicateKey):
        await run(member, TWINS)
    await member.restart(machine=OLD)
    await run(member, TWINS)


@pytest.mark.slow
async def test_weak_query_before_the_first_command_reads_an_index(members: Members) -> None:
    group = (await members.join(machine=INDEXED)).group
    assert await group.query(INDEXED.read("len(self.by)"), Consistency.WEAK) == "0"


@pytest.mark.slow
async def test_index_waits_for_a_member_with_the_earlier_code(members: Members) -> None:
    await members.form(3, machine=OLD)
    new, other, old = members
    for member in new, other:
        await member.restart(machine=INDEXED)
    await lead(new, members)
    with pytest.raises(QueryOffline, match="not in force yet"):
        await read(new, "self.by")
    await lead(old, members)
    await run(old, "self.orders['a'] = Order(1)")
    await old.restart(machine=INDEXED)
    await old.group.upgrade()
    assert await read(new, "self.by") == "Table({1: 'a'})"


@pytest.mark.slow
def test_index_of_an_added_field_has_its_recorded_default() -> None:
    key = "tuple[Plan, UUID, datetime]"
    table = "dict[str, Order] = {}", f"Table[{key}, Order]"
    declared = f"Annotated[Table[tuple[int, {key}], {key}], IndexOf('orders', 'tax')]"
    indexes = attribute(f"by: {declared}"), attribute(f"twin: {declared}")
    old, order = release(table), "self.orders[Plan.PRO, UUID(int=1), datetime.min]"
    harness: Any = MachineHarness(old)
    harness.execute(old.run(f"{order} = Order(1)"))
    for default in 7, 19:
        harness.restart(release(*indexes, field(f"tax: int = {default}"), table))
    assert [tax for tax, _ in harness.machine.by] == [7]
    harness.execute(harness.machine.__class__.run(f"{order}.tax += 1"))
    assert [tax for tax, _ in (*harness.machine.by, *harness.machine.twin)] == [8, 8]


def test_spec_without_a_schema_puts_no_index_in_force_among_peers() -> None:
    harness: Any = MachineHarness(release(version(2)), version=1)
    harness._load(release(index(), version(2)))
    harness._runner.is_replica = True
    harness._put_in_force(harness._spec)
    with pytest.raises(VersionNotInForce, match="reads the index"):
        _ = harness.machine.by
    harness.upgrade()
    assert not harness.machine.by


def test_harness_at_an_earlier_version_builds_an_index_again_after_a_rollback() -> None:
    new = release(index(), version(2))
    harness: Any = MachineHarness(new, version=1)
    harness.restart(OLD)
    harness.execute(OLD.run("self.orders['a'] = Order(1)"))
    harness.restart(new)
    harness.upgrade()
    assert harness.machine.by == {1: "a"}


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("old", "new"),
    [(MARK, "''"), ("''", MARK), (MARK, "Retired(2)")],
)
def test_change_between_index_and_plain_attribute_is_refused(old: str, new: str) -> None:
    harness: Any = MachineHarness(release(field("tax: int"), index(old)))
    with pytest.raises(ConfigError, match=r"Shop\.by was changed from .* another name"):
        harness.restart(release(field("tax: int"), index(new), version(2)))


@pytest.mark.parametrize("reading", ["pass", "assert version == 2 or self.by[2] == 'b'"])
def test_index_is_built_after_the_migrations_or_when_one_reads_it(reading: str) -> None:
    harness: Any = MachineHarness(OLD)
    harness.execute(OLD.run(TWINS))
    repair = migration(f"self.orders['b'].cents = version - 1; {reading}; del self.orders['c']")
    adding = "version): ", "version): self.orders['c'] = Order(9); "
    harness.restart(release(index(), version(3), repair, adding))
    harness.upgrade()
    assert harness.machine.by == {1: "a", 2: "b"}


def test_migration_maintains_an_index_and_fails_on_a_duplicate() -> None:
    harness: Any = MachineHarness(INDEXED)
    harness.execute(INDEXED.run("self.orders['a'] = Order(1)"))
    harness.restart(release(index(), version(2), migration(TWINS)))
    with pytest.raises(DuplicateKey):
        harness.upgrade()
    harness.restart(release(index(), version(2), migration("self.orders['a'].cents *= 100")))
    harness.upgrade()
    assert harness.machine.by == {100: "a"}


@pytest.mark.slow
def test_retired_index_holds_until_its_version_and_leaves_nothing() -> None:
    retiring = release(index(f"{MARK}, Retired(2)"), version(2), migration(TWINS))
    harness: Any = MachineHarness(INDEXED)
    harness.execute(INDEXED.run("self.orders['a'] = Order(1)"))
    harness.restart(retiring)
    with pytest.raises(DuplicateKey):
        harness.execute(retiring.run(TWINS))
    harness.upgrade()
    harness.execute(retiring.run("self.orders['b'].cents = 2"))
    assert harness.machine.by == {}
    harness.restart(release(version(2)))
    harness.restart(release(version(2), index()))
    assert harness.machine.by == {1: "a", 2: "b"}
