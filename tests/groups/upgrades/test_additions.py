"""Changes without a version: when they are recorded, and what a rollout and a rollback see."""

from typing import Any

import pytest
from msgspec.structs import replace

from mosaik.consensus.membership import bootstrap
from mosaik.encoding.codec import PlainCodec
from mosaik.errors import ConfigError, GroupMismatch, Offline, OutcomeUnknown, VersionNotInForce
from mosaik.primitives import machine_spec
from mosaik.primitives.machine_spec import MachineSpec, machine_spec_codec
from mosaik.replica.apply.versions import activation
from mosaik.testing import MachineHarness
from tests.groups.upgrades.additions import NOTE, NOTED, OLD, REFUNDING, STORE_NOTE
from tests.groups.upgrades.member_calls import lead, read, revision, run
from tests.groups.upgrades.releases import Edit, attribute, field, migration, release, version
from tests.groups.upgrades.support import CONSENSUS, MANUAL_UPGRADE, start_error
from tests.planting import skips
from tests.support.members import Member, Members
from tests.support.probes import applier_of, machine_host_of, port_of
from tests.waiting import until


async def conflict(member: Member) -> str:
    problems = (await member.group.inspect()).problems
    return "".join(each.message for each in problems if each.code == "schemas_differ")


ADDITIONS: dict[str, tuple[Edit, str, str]] = {
    "field": (NOTE, STORE_NOTE, r"Order\.note"),
    "attribute": (attribute("sold: int = 0"), "self.sold = 1", r"Shop\.sold"),
    "enum member": (
        ("    PRO", "    TEAM = (9, 9)\n    PRO"),
        "self.it = Plan.TEAM",
        r"Plan\.TEAM",
    ),
    "class": (("it: Plan", "it: Plan | UUID | Order"), "self.it = Order(1)", "Order in it"),
    "item": (("deque[int]", "deque[int | str]"), "self.line[0] = 0; self.line.append('a')", "str"),
    "None": (("cents: int", "cents: int | None"), "self.orders['a'] = Order(None)", "None.*cents"),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", ADDITIONS)
def test_addition_is_stored_only_once_in_force_and_then_ends_the_way_back(kind: str) -> None:
    edit, statement, named = ADDITIONS[kind]
    line = attribute("line: deque[int] = deque()")
    old, new = (release(attribute("it: Plan = Plan.FREE"), line, *each) for each in ((), (edit,)))
    harness: MachineHarness[Any] = MachineHarness(old)
    harness.execute(old.run("self.line.extend(range(5))"))
    harness.restart(new, rollout=True)
    with pytest.raises(VersionNotInForce, match=named):
        harness.execute(new.run(statement))
    harness.execute(new.run("self.orders['b'] = Order(2); self.it = Plan.PRO"))
    harness.execute(new.run("self.line[1] = 7; self.line.append(8)"))
    harness.restart(old)
    harness.restart(new)
    harness.execute(new.run(statement))
    with pytest.raises(ConfigError, match=named):
        harness.restart(old)


def test_member_of_a_flag_is_stored_only_once_in_force() -> None:
    flag = ("import Enum", "import Enum, Flag"), field("may: May = May.READ")
    old, new = (
        release(*flag, ("@dataclass", f"May = Flag('May', {members!r})\n\n@dataclass"))
        for members in ("READ WRITE", "READ WRITE ADMIN")
    )
    statement = new.run("self.orders['b'] = Order(1, May.READ | May.ADMIN)")
    harness: MachineHarness[Any] = MachineHarness(old)
    harness.restart(new, rollout=True)
    harness.execute(new.run("self.orders['a'] = Order(1, May.READ | May.WRITE)"))
    with pytest.raises(VersionNotInForce, match=r"May\.READ\|ADMIN"):
        harness.execute(statement)
    harness.upgrade()
    harness.execute(statement)


@pytest.mark.slow
def test_class_without_room_for_what_it_once_stored_is_refused_by_its_name() -> None:
    harness: MachineHarness[Any] = MachineHarness(OLD)
    taxed = release(field("def __post_init__(self): self.tax = 1"))
    harness.restart(taxed)
    harness.execute(taxed.run("self.orders['a'] = Order(1)"))
    harness.restart(OLD)
    slots = "@dataclass", "@dataclass(slots=True)"
    with pytest.raises(ConfigError, match=r"orders\['a'\] holds the attribute Order\.tax"):
        harness.restart(release(slots))
    harness.restart(release(slots, field("tax: int = 0")))
    assert harness.machine.orders["a"].tax == 1


def test_generic_model_may_become_a_dataclass() -> None:
    imports = (
        "import Annotated",
        "import Annotated, Generic\nimport pydantic, typing\nT = typing.TypeVar('T')",
    )
    generic = imports, ("cents: int", "cents: T"), ("dict[str, Order]", "dict[str, Order[int]]")
    model = release(
        *generic, ("@dataclass\nclass Order", "class Order(pydantic.BaseModel, Generic[T])")
    )
    harness: MachineHarness[Any] = MachineHarness(model)
    harness.execute(model.run("self.orders.update(a=Order[int](cents=1), b=Order(cents=2))"))
    harness.restart(release(*generic, ("class Order", "class Order(Generic[T])")))
    assert repr(dict(harness.machine.orders)) == "{'a': Order(cents=1), 'b': Order(cents=2)}"


@pytest.mark.slow
async def test_sole_node_has_its_additions_in_force_before_it_serves(members: Members) -> None:
    member = await members.start(machine=OLD)
    await member.restart(machine=release(attribute("sold: int = 0")))
    assert revision(member) == 1
    await member.stop()
    member.join(machine=release(attribute("sold: int = 0"), NOTE))
    await run(member, STORE_NOTE)  # It does not wait for the node to be online.
    await member.stop()
    error = await start_error(member, machine=OLD)
    assert isinstance(error, GroupMismatch)
    assert "field Order.note" in str(error)


@pytest.mark.slow
async def test_addition_waits_for_upgrade_without_auto_upgrade(members: Members) -> None:
    member = await members.start(machine=OLD, consensus=MANUAL_UPGRADE)
    await member.restart(machine=NOTED)
    with pytest.raises(VersionNotInForce, match=r"Order\.note"):
        await run(member, STORE_NOTE, key="k")
    await member.restart(machine=OLD)
    await member.restart(machine=NOTED)
    assert await member.group.upgrade() == 1
    await run(member, STORE_NOTE, key="k")
    assert await read(member, "self.limit") == "11"


@pytest.mark.slow
async def test_default_is_recorded_before_a_command_can_store_it(members: Members) -> None:
    member = await members.start(machine=OLD, consensus=MANUAL_UPGRADE)
    await member.stop()
    member.join(machine=release(field("currency: str = 'EUR'")))
    await run(member, "self.orders['a'] = Order(1, 'EUR')")
    await member.restart(machine=release(field("currency: str = 'USD'")))
    assert await read(member, "self.orders['a'].currency") == "'EUR'"


@pytest.mark.slow
async def test_addition_waits_until_every_member_runs_the_same(members: Members) -> None:
    await members.form(3, machine=OLD)
    first, second, third = members
    for member in (first, second):
        await member.restart(machine=NOTED)
    await lead(first, members)
    with pytest.raises(VersionNotInForce, match=f"{third.peer.short} lacks field Order.note"):
        await first.group.upgrade()
    assert revision(first) == 0
    await run(second, "self.orders['b'] = Order(2)")
    assert await read(third, "self.limit, self.orders['b']") == "(10, Order(cents=2))"
    assert not await conflict(first)

    await third.stop()  # It may come back with any code.
    await lead(first, members)
    assert revision(first) == 0
    with pytest.raises((Offline, OutcomeUnknown), match=r"Order\.note"):
        await first.group.execute(NOTED.run(STORE_NOTE), idempotency_key="k", timeout=0.1)
    assert revision(first) == 0
    await third.start(machine=release(NOTE, attribute("sold: int = 0")))
    await lead(first, members)
    assert f"{third.peer.short} differs in attribute Shop.sold" in await conflict(first)
    assert revision(first) == 0

    await third.restart(machine=NOTED)
    await until(lambda: all(revision(each) == 1 for each in members))
    await run(third, STORE_NOTE, key="k")
    assert await read(second, "self.limit") == "11"


@pytest.mark.slow
async def test_added_command_can_be_rolled_back_unless_a_timer_holds_it(members: Members) -> None:
    member = await members.start(machine=OLD)
    await (await member.restart(machine=REFUNDING)).execute(REFUNDING.refund())
    await member.restart(machine=OLD)
    await member.restart(machine=REFUNDING)
    await run(member, "self.schedule(Shop.refund(), after=600, key='late')")
    await member.stop()
    error = await start_error(member, machine=OLD)
    assert isinstance(error, GroupMismatch)
    assert "lacks the command refund, but the timer 'late'" in str(error)
    await member.restart(machine=REFUNDING)
    await run(member, "self.cancel('late')")
    await member.restart(machine=OLD)


@pytest.mark.slow
@pytest.mark.parametrize("new", [NOTED, release(NOTE, version(2))], ids=["addition", "version"])
async def test_group_that_starts_during_a_rollout_takes_the_older_schema(
    members: Members, new: Any
) -> None:
    first, _, third = [await members.add(machine=code) for code in (new, new, OLD)]
    await members.form(3)
    await run(first, "self.orders['a'] = Order(1)")
    assert await read(third, "self.orders['a']") == "Order(cents=1)"


@pytest.mark.slow
async def test_group_whose_leader_restarts_during_the_bootstrap_starts_with_a_schema(
    members: Members,
) -> None:
    member = await members.add()
    with pytest.MonkeyPatch.context() as patch:
        skips(bootstrap.decide).plant(patch)
        port = port_of(member.join(machine=OLD))
        await until(lambda: port.view is not None and port.view.is_leader)
        await member.stop()
    await member.start(machine=release(version(2)), consensus=MANUAL_UPGRADE)
    assert (member.group.machine_version, revision(member)) == (2, 0)


@pytest.mark.slow
async def test_group_that_starts_with_rival_releases_takes_the_schema_of_the_older_version(
    members: Members,
) -> None:
    newer, older = await members.add(), await members.add()
    with pytest.MonkeyPatch.context() as patch:
        skips(bootstrap.decide).plant(patch)
        group = newer.join(
            machine=release(version(2)), consensus=CONSENSUS | {"bootstrap_expect": 2}
        )
        older.join(machine=NOTED, consensus=CONSENSUS | {"bootstrap_expect": 2})
        await until(lambda: any(it.declaration for it in port_of(group).bonds))
        spec = machine_spec_codec.decode(machine_host_of(group).activation.initial_spec())
    assert spec == replace(applier_of(older.group).code.declaration, protocol=spec.protocol)


@pytest.mark.slow
async def test_node_replays_a_spec_whose_class_was_renamed_since(members: Members) -> None:
    sale = "Order", "Sale"
    refund = "class Shop(", "@dataclass\nclass Refund:\n    cents: int\n\nclass Shop("
    member = await members.start(machine=OLD)
    await run(member, "self.orders['a'] = Order(1)")
    await member.restart(machine=release(sale))
    await member.restart(machine=release(sale, refund, attribute("refunds: list[Refund] = []")))
    assert await read(member, "self.orders['a']") == "Sale(cents=1)"


@pytest.mark.slow
async def test_attribute_gets_another_type_only_after_it_was_retired(members: Members) -> None:
    as_set = "limit: int = 10", "limit: set[int] = set()"
    member = await members.start(machine=OLD)
    await member.stop()
    assert isinstance(await start_error(member, machine=release(as_set)), GroupMismatch)
    await member.restart(
        machine=release(("limit: int", "limit: Annotated[int, Retired(2)]"), version(2))
    )
    await member.group.upgrade()
    await member.restart(machine=release(as_set, version(2)))
    assert await read(member, "len(self.limit)") == "0"


async def test_addition_that_is_too_large_for_the_log_leaves_the_group_running(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start(machine=OLD, consensus=MANUAL_UPGRADE)
    await member.restart(machine=NOTED)
    limit = len(machine_spec_codec.encode(applier_of(member.group).machine_spec)) - 60
    codec: PlainCodec[MachineSpec] = PlainCodec(MachineSpec, limit=limit)
    for module in (machine_spec, activation):
        monkeypatch.setattr(module, "machine_spec_codec", codec)
    with pytest.raises(VersionNotInForce, match="too large"):
        await member.group.upgrade()
    await run(member, "self.limit += 1")


@pytest.mark.slow
async def test_new_attribute_that_a_migration_only_reads_can_be_removed(members: Members) -> None:
    member = await members.start(machine=OLD)
    await run(member, "pass")
    added = attribute("sold: int = 3"), attribute("notes: dict[str, str] = {}")
    await member.restart(machine=release(version(2), *added, migration("self.sold, self.notes")))
    assert await member.group.upgrade() == 2
    await member.restart(machine=release(version(2)))
    assert await read(member, "self.limit") == "10"


@pytest.mark.slow
@pytest.mark.parametrize("is_used", [False, True])
async def test_migration_runs_with_the_defaults_that_come_into_force(
    members: Members, is_used: bool
) -> None:
    member = await members.start(machine=OLD)
    await run(member, "self.orders['a'] = Order(1)")
    abandoned = release(field("it: int = 1"), attribute("it: int = 1"))
    await member.restart(machine=abandoned, consensus=MANUAL_UPGRADE)
    await run(member, "self.it, self.orders" if is_used else "pass")
    migrate = migration("self.limit = self.orders['a'].it; self.it = 1")
    corrected = release(version(2), field("it: int = 2"), attribute("it: int = 2"), migrate)
    await member.restart(machine=corrected, consensus=CONSENSUS | {"auto_upgrade": True})
    assert await member.group.upgrade() == 2
    default = 1 if is_used else 2
    assert await read(member, "self.it, self.limit, self.orders['a'].it") == str(
        (1, default, default)
    )
