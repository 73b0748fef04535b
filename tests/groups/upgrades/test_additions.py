"""Changes without a version: when they are recorded, and what a rollout and a rollback see."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from mosaik.consensus.membership import bootstrap
from mosaik.encoding.codec import PlainCodec
from mosaik.errors import ConfigError, GroupMismatch, Offline, OutcomeUnknown, VersionNotInForce
from mosaik.machines.machine.replication.code import RowsCode
from mosaik.primitives import machine_spec
from mosaik.primitives.machine_spec import MachineSpec, machine_spec_codec
from mosaik.replica.apply.versions import activation
from mosaik.replica.apply.versions.activation import Activation
from mosaik.testing import MachineHarness
from tests.groups.upgrades.additions import NOTE, NOTED, OLD, REFUNDING, STORE_NOTE
from tests.groups.upgrades.member_calls import lead, read, revision, run
from tests.groups.upgrades.releases import (
    Edit,
    attribute,
    field,
    migration,
    release,
    version,
)
from tests.groups.upgrades.support import Node, Nodes
from tests.planting import Change, edits, skips
from tests.support.probes import applier_of, machine_host_of, port_of
from tests.waiting import until


async def conflict(node: Node) -> str:
    problems = (await node.group.inspect()).problems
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


@pytest.mark.slow_variants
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


async def test_sole_node_has_its_additions_in_force_before_it_serves(nodes: Nodes) -> None:
    (node,) = await nodes.form(OLD())
    await node.restart(release(attribute("sold: int = 0"))())
    assert revision(node) == 1
    await node.group.close()
    node.start(release(attribute("sold: int = 0"), NOTE)())
    await run(node, STORE_NOTE)  # It does not wait for the node to be online.
    await node.group.close()
    error = await node.failure(OLD())
    assert isinstance(error, GroupMismatch)
    assert "field Order.note" in str(error)


async def test_addition_waits_for_upgrade_without_auto_upgrade(nodes: Nodes) -> None:
    (node,) = await nodes.form(OLD(), auto_upgrade=False)
    await node.restart(NOTED())
    with pytest.raises(VersionNotInForce, match=r"Order\.note"):
        await run(node, STORE_NOTE, key="k")
    await node.restart(OLD())
    await node.restart(NOTED())
    assert await node.group.upgrade() == 1
    await run(node, STORE_NOTE, key="k")
    assert await read(node, "self.limit") == "11"


async def test_default_is_recorded_before_a_command_can_store_it(nodes: Nodes) -> None:
    (node,) = await nodes.form(OLD(), auto_upgrade=False)
    await node.group.close()
    node.start(release(field("currency: str = 'EUR'"))())
    await run(node, "self.orders['a'] = Order(1, 'EUR')")
    await node.restart(release(field("currency: str = 'USD'"))())
    assert await read(node, "self.orders['a'].currency") == "'EUR'"


@pytest.mark.slow
async def test_addition_waits_until_every_member_runs_the_same(nodes: Nodes) -> None:
    first, second, third = await nodes.form(OLD(), OLD(), OLD())
    for node in (first, second):
        await node.restart(NOTED())
    await lead(first, nodes)
    with pytest.raises(VersionNotInForce, match=f"{third.peer.short} lacks field Order.note"):
        await first.group.upgrade()
    assert revision(first) == 0
    await run(second, "self.orders['b'] = Order(2)")
    assert await read(third, "self.limit, self.orders['b']") == "(10, Order(cents=2))"
    assert not await conflict(first)

    await third.group.close()  # It may come back with any code.
    await lead(first, nodes)
    assert revision(first) == 0
    with pytest.raises((Offline, OutcomeUnknown), match=r"Order\.note"):
        await first.group.execute(NOTED.run(STORE_NOTE), idempotency_key="k", timeout=0.1)
    assert revision(first) == 0
    await third.start(release(NOTE, attribute("sold: int = 0"))()).when().online()
    await lead(first, nodes)
    assert f"{third.peer.short} differs in attribute Shop.sold" in await conflict(first)
    assert revision(first) == 0

    await third.restart(NOTED())
    await until(lambda: all(revision(each) == 1 for each in nodes))
    await run(third, STORE_NOTE, key="k")
    assert await read(second, "self.limit") == "11"


async def test_added_command_can_be_rolled_back_unless_a_timer_holds_it(nodes: Nodes) -> None:
    (node,) = await nodes.form(OLD())
    await (await node.restart(REFUNDING())).execute(REFUNDING.refund())
    await node.restart(OLD())
    await node.restart(REFUNDING())
    await run(node, "self.schedule(Shop.refund(), after=600, key='late')")
    await node.group.close()
    error = await node.failure(OLD())
    assert isinstance(error, GroupMismatch)
    assert "lacks the command refund, but the timer 'late'" in str(error)
    await node.restart(REFUNDING())
    await run(node, "self.cancel('late')")
    await node.restart(OLD())


@pytest.mark.slow
@pytest.mark.parametrize("new", [NOTED, release(NOTE, version(2))], ids=["addition", "version"])
async def test_group_that_starts_during_a_rollout_takes_the_older_schema(
    nodes: Nodes, new: Any
) -> None:
    first, _, third = await nodes.form(new(), new(), OLD())
    await run(first, "self.orders['a'] = Order(1)")
    assert await read(third, "self.orders['a']") == "Order(cents=1)"


async def test_group_whose_leader_restarts_during_the_bootstrap_starts_with_a_schema(
    nodes: Nodes,
) -> None:
    node = await nodes.add()
    with pytest.MonkeyPatch.context() as patch:
        skips(bootstrap.decide).plant(patch)
        port = port_of(node.start(OLD()))
        await until(lambda: port.view is not None and port.view.is_leader)
        await node.group.close()
    await node.start(release(version(2))(), auto_upgrade=False).when().online()
    assert (node.group.machine_version, revision(node)) == (2, 0)


async def test_group_that_starts_with_rival_releases_takes_the_schema_of_the_older_version(
    nodes: Nodes,
) -> None:
    newer, older = await nodes.add(), await nodes.add()
    with pytest.MonkeyPatch.context() as patch:
        skips(bootstrap.decide).plant(patch)
        group = newer.start(release(version(2))(), bootstrap_expect=2)
        older.start(NOTED(), bootstrap_expect=2)
        await until(lambda: any(it.declaration for it in port_of(group).bonds))
        spec = machine_spec_codec.decode(machine_host_of(group).activation.initial_spec())
    assert spec == applier_of(older.group).code.declaration


@pytest.mark.slow
@pytest.mark.parametrize(
    ("scenario", "bug"),
    [
        (
            test_addition_waits_until_every_member_runs_the_same,
            edits(Activation._due_spec, "rollout.is_unanimous", "True"),
        ),
        (
            test_addition_waits_until_every_member_runs_the_same,
            edits(Activation._due_spec, "len(bonded) < len(members)", "False"),
        ),
        (test_sole_node_has_its_additions_in_force_before_it_serves, skips(Activation.on_applied)),
        (
            test_added_command_can_be_rolled_back_unless_a_timer_holds_it,
            skips(RowsCode.require_state),
        ),
    ],
    ids=["old member", "disconnected member", "late decision", "timer"],
)
async def test_scenario_detects_its_planted_bug(
    scenario: Callable[[Nodes], Awaitable[None]],
    bug: Change,
    nodes: Nodes,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bug.plant(monkeypatch)
    with pytest.raises((AssertionError, pytest.fail.Exception)):
        await scenario(nodes)


async def test_node_replays_a_spec_whose_class_was_renamed_since(nodes: Nodes) -> None:
    sale = "Order", "Sale"
    refund = "class Shop(", "@dataclass\nclass Refund:\n    cents: int\n\nclass Shop("
    (node,) = await nodes.form(OLD())
    await run(node, "self.orders['a'] = Order(1)")
    await node.restart(release(sale)())
    await node.restart(release(sale, refund, attribute("refunds: list[Refund] = []"))())
    assert await read(node, "self.orders['a']") == "Sale(cents=1)"


async def test_attribute_gets_another_type_only_after_it_was_retired(nodes: Nodes) -> None:
    as_set = "limit: int = 10", "limit: set[int] = set()"
    (node,) = await nodes.form(OLD())
    await node.group.close()
    assert isinstance(await node.failure(release(as_set)()), GroupMismatch)
    await node.restart(release(("limit: int", "limit: Annotated[int, Retired(2)]"), version(2))())
    await node.group.upgrade()
    await node.restart(release(as_set, version(2))())
    assert await read(node, "len(self.limit)") == "0"


async def test_addition_that_is_too_large_for_the_log_leaves_the_group_running(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    (node,) = await nodes.form(OLD(), auto_upgrade=False)
    await node.restart(NOTED())
    limit = len(machine_spec_codec.encode(applier_of(node.group).machine_spec)) - 60
    codec: PlainCodec[MachineSpec] = PlainCodec(MachineSpec, limit=limit)
    for module in (machine_spec, activation):
        monkeypatch.setattr(module, "machine_spec_codec", codec)
    with pytest.raises(VersionNotInForce, match="too large"):
        await node.group.upgrade()
    await run(node, "self.limit += 1")


async def test_new_attribute_that_a_migration_only_reads_can_be_removed(nodes: Nodes) -> None:
    (node,) = await nodes.form(OLD())
    await run(node, "pass")
    added = attribute("sold: int = 3"), attribute("notes: dict[str, str] = {}")
    await node.restart(release(version(2), *added, migration("self.sold, self.notes"))())
    assert await node.group.upgrade() == 2
    await node.restart(release(version(2))())
    assert await read(node, "self.limit") == "10"


@pytest.mark.slow
@pytest.mark.parametrize("is_used", [False, True])
async def test_migration_runs_with_the_defaults_that_come_into_force(
    nodes: Nodes, is_used: bool
) -> None:
    (node,) = await nodes.form(OLD())
    await run(node, "self.orders['a'] = Order(1)")
    abandoned = release(field("it: int = 1"), attribute("it: int = 1"))
    await node.restart(abandoned(), auto_upgrade=False)
    await run(node, "self.it, self.orders" if is_used else "pass")
    migrate = migration("self.limit = self.orders['a'].it; self.it = 1")
    corrected = release(version(2), field("it: int = 2"), attribute("it: int = 2"), migrate)
    await node.restart(corrected(), auto_upgrade=True)
    assert await node.group.upgrade() == 2
    default = 1 if is_used else 2
    assert await read(node, "self.it, self.limit, self.orders['a'].it") == str(
        (1, default, default)
    )
