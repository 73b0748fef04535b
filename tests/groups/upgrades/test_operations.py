"""Additions and edited defaults, together with the operations on a group and the kinds of its members."""

from pathlib import Path
from typing import Any, cast

import pytest
from msgspec.structs import replace

from mosaik import Digest, Operator
from mosaik.admin.rebind import rebind_store
from mosaik.errors import ConfigError, GroupMismatch, GroupTerminated, VersionNotInForce
from mosaik.machines.schema.spec import call_defaults_of
from mosaik.protocol.identity.config import Observer
from mosaik.replica.bonds.quiescence import Quiescence
from tests.groups.upgrades.additions import NOTED, OLD, STORE_NOTE
from tests.groups.upgrades.member_calls import lead, read, revision, run
from tests.groups.upgrades.releases import attribute, field, method, release
from tests.groups.upgrades.support import CONSENSUS, V1, start_error
from tests.replica.snapshots.sole_voter import force_new_cluster, running
from tests.support.members import Member, Members
from tests.support.probes import (
    applier_of,
    driver_of,
    machine_host_of,
    peer_of,
    replica_of,
    view_of,
)
from tests.waiting import until

FIRST = release(method("refund"))
ADDED = release(field("note: str = 'none'"), attribute("sold: int = 1"))
EDITS = field("note: str = 'other'"), attribute("sold: int = 2"), ("int = 10", "int = 20")
EDITED, RENAMED = release(*EDITS), release(*EDITS, ('name="shop"', 'name="store"'))
STATE = "self.limit, self.sold, self.orders['a'].note"


async def write_history(node: Path, backup: Path, *, is_pruned: bool = False) -> tuple[int, int]:
    """Run three releases. Return an index before the spec of the addition, and one after it."""
    async with running(node, FIRST(), keep=1) as group:
        await group.execute(FIRST.run("self.orders['a'] = Order(1)"))
        await group.execute(FIRST.refund())
        before = group.applied
    async with running(node, ADDED(), keep=1) as group:
        await group.execute(ADDED.run("self.orders['b'] = Order(2)"))
        after = group.applied
    async with running(node, EDITED(), keep=1) as group:
        await group.execute(EDITED.run("self.orders['c'] = Order(3)"))
        if is_pruned:
            await group.snapshot()
        await group.backup(backup, history=not is_pruned)
    return before, after


async def state_of(node: Path, code: Any) -> str:
    async with running(node, code()) as group:
        await group.execute(code.run("self.orders['d'] = Order(4, 'gift')"))
        state: str = await group.query(code.read(STATE))
        return state


async def rebind(node: Path, code: Any, previous: Any = EDITED) -> None:
    async with running(node.with_name("other"), code()) as group:
        opened = replica_of(group).opened
        assert opened is not None
        identity = opened.identity
    async with running(node, previous()) as group:
        identity = replace(identity, peer=peer_of(group))
    rebind_store("sqlite", node, identity, code())


@pytest.mark.slow
@pytest.mark.parametrize("is_pruned", [False, True])
@pytest.mark.parametrize("tool", ["restore", "recover", "rebind"])
async def test_tool_keeps_the_recorded_defaults(tmp_path: Path, tool: str, is_pruned: bool) -> None:
    node, backup = tmp_path / "node", tmp_path / "backup"
    await write_history(node, backup, is_pruned=is_pruned)
    if tool == "restore":
        node = tmp_path / "restored"
        await Operator.restore(backup, "sqlite", data_dir=node, new_cluster=True)
    elif tool == "recover":
        force_new_cluster(node)
    else:
        await rebind(node, RENAMED)
    for _ in range(2):  # The first start may write another spec.
        assert await state_of(node, RENAMED if tool == "rebind" else EDITED) == "(10, 1, 'none')"


@pytest.mark.slow
async def test_restore_to_a_point_has_the_defaults_that_were_recorded_then(tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    points = await write_history(tmp_path / "node", backup)
    for point, state in zip(points, ["(10, 2, 'other')", "(10, 1, 'none')"], strict=True):
        node = tmp_path / str(point)
        await Operator.restore(backup, "sqlite", data_dir=node, new_cluster=True, until=point)
        assert await state_of(node, EDITED) == state


@pytest.mark.slow
@pytest.mark.parametrize("is_pruned", [False, True])
async def test_rebind_refuses_a_machine_that_lacks_stored_state(
    tmp_path: Path, is_pruned: bool
) -> None:
    node = tmp_path / "node"
    await write_history(node, tmp_path / "backup", is_pruned=is_pruned)
    with pytest.raises(ConfigError, match=r"cannot rebind.*Order\.note was removed"):
        await rebind(node, release(method("refund"), ('name="shop"', 'name="store"')))


@pytest.mark.slow
@pytest.mark.parametrize("has_grown", [False, True])
async def test_rebind_keeps_the_defaults_of_arguments(tmp_path: Path, has_grown: bool) -> None:
    node, argument = tmp_path / "node", ("statement: str", "statement: str, count: int = 1")
    grown = release(argument)
    renamed = release(argument, ("= 1)", "= 2)"), ('name="shop"', 'name="store"'))
    for code in [release(), grown] if has_grown else [grown]:
        async with running(node, code()) as group:
            await group.execute(code.run("pass"))
    await rebind(node, renamed, grown)
    async with running(node, renamed()) as group:
        applier = applier_of(group)
        await until(lambda: applier.code.describes(applier.machine_spec))
        spec = applier.machine_spec
    assert [*call_defaults_of(spec).values()] == ([b"\x01"] if has_grown else [])


async def test_machine_continues_an_unused_log_of_a_state_machine(tmp_path: Path) -> None:
    node = tmp_path / "node"
    await rebind(node, EDITED, V1)
    assert await state_of_unused(node) == "(20, 2)"


async def state_of_unused(node: Path) -> str:
    async with running(node, EDITED()) as group:
        await group.execute(EDITED.run("self.orders['a'] = Order(1)"))
        assert applier_of(group).machine_spec.is_of_machine
        state: str = await group.query(EDITED.read("self.limit, self.sold"))
        return state


@pytest.mark.slow
async def test_machine_refuses_the_log_of_a_state_machine_with_its_signature(
    tmp_path: Path,
) -> None:
    class Namesake(V1):
        def signature(self) -> Digest:
            return cast("Digest", EDITED().signature())

    async with running(tmp_path, Namesake()):
        pass
    with pytest.raises(GroupTerminated, match="a plain StateMachine has recorded the schema"):
        await state_of_unused(tmp_path)


def returns_true(_: object) -> bool:
    return True


async def quiescent(*members: Member) -> None:
    await until(lambda: all(driver_of(it.group)._quiescence.is_quiescent for it in members))


@pytest.mark.slow
@pytest.mark.parametrize("role", [{"leadership": Observer()}, {}], ids=["observer", "learner"])
async def test_member_without_a_vote_blocks_the_spec_and_is_named(
    members: Members, role: dict[str, Any]
) -> None:
    shared = CONSENSUS if role else CONSENSUS | {"max_voters": 1}
    voter = await members.start(machine=OLD, consensus=shared)
    other = await members.start(machine=OLD, consensus=shared | role)
    await until(lambda: (view := view_of(voter.group)) and len(view.configuration.members) == 2)
    await voter.restart(machine=NOTED)
    await lead(voter, members)
    with pytest.raises(VersionNotInForce, match=rf"{other.peer.short} lacks field Order\.note"):
        await voter.group.upgrade()
    waiting = voter.group.execute(NOTED.run(STORE_NOTE))
    await until(lambda: machine_host_of(voter.group).deferrals.reason)
    assert not waiting.done()
    await other.restart(machine=NOTED)
    await waiting
    await until(lambda: revision(other) == 1)


@pytest.mark.slow
@pytest.mark.parametrize("is_removed", [False, True])
async def test_quiescent_group_records_an_addition_once_no_member_lacks_it(
    members: Members, is_removed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Quiescence, "_is_worthwhile", returns_true)  # As with several groups.
    first, second, last = [await members.add(machine=code) for code in (NOTED, NOTED, OLD)]
    await members.form(3)
    await lead(first, members)
    await quiescent(*members)
    assert revision(first) == 0
    if is_removed:
        await last.stop()
        await first.group.remove(last.peer)
    else:
        await last.restart(machine=NOTED)
    await until(lambda: revision(first) == revision(second) == 1)


@pytest.mark.slow
async def test_node_that_lacks_an_addition_is_refused_before_it_is_a_member(
    members: Members,
) -> None:
    member = await members.start(machine=OLD)
    await member.restart(machine=NOTED)
    last = member.group.log_position
    error = await start_error(await members.add(), machine=OLD)
    assert isinstance(error, GroupMismatch)
    assert "Order.note" in str(error)
    assert member.group.log_position == last


@pytest.mark.slow
async def test_safe_mode_records_no_addition(members: Members) -> None:
    member = await members.start(machine=OLD)
    await run(member, "self.orders['a'] = Order(1)")
    await member.restart(machine=NOTED, consensus=CONSENSUS | {"safe_mode": True})
    assert await read(member, "self.orders['a'].note") == "''"
    with pytest.raises(VersionNotInForce, match="safe mode"):
        await member.group.upgrade()
    assert revision(member) == 0
    await member.restart(machine=OLD, consensus=CONSENSUS)
