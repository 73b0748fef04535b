"""When a machine version comes into force, and what the machine sees of that."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from mosaik.consensus import Refused, Submit, steady
from mosaik.consensus.raft import leader as raft_leader
from mosaik.consensus.state.core import Core
from mosaik.errors import ApplyError, ConfigError, GroupMismatch, VersionNotInForce
from mosaik.groups import Observer
from mosaik.machines import ApplyContext
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.hard_state import LogId
from tests.groups.upgrades.support import V1, V2, Add, AddV2, Clear, Nodes, Total
from tests.support.probes import driver_of, replica_of, snapshots_of
from tests.waiting import until


@pytest.mark.slow
async def test_new_group_starts_at_the_version_of_its_nodes(nodes: Nodes) -> None:
    for node in await nodes.form(V2(), V2(), V2(), auto_upgrade=False):
        assert node.group.machine_version == 2
        await node.group.execute(Clear())
        assert (set(node.machine.seen), node.machine.migrations) == ({2}, [2])
        assert (await node.group.inspect()).machine_version == 2


async def test_version_rises_with_the_last_node_and_old_entries_keep_their_meaning(
    nodes: Nodes,
) -> None:
    first, second, third = await nodes.form(V1(), V1(), V1())
    await first.group.execute(Add(1))
    await first.restart(V2())
    await first.group.execute(AddV2(2))
    await first.restart(V1())  # a rollback
    assert await first.group.query(Total()) == 3
    for node in (first, second, third):
        assert node.group.machine_version == 1
        await node.restart(V2())
    await first.group.when().machine_version(2)
    assert (await second.group.execute(AddV2(2, times=2))).result == 700
    await third.restart(V2())
    assert await third.group.query(Total()) == 700
    assert (third.machine.seen, third.machine.migrations) == ([1, 1, 2], [2])


@pytest.mark.slow
async def test_upgrade_names_an_old_observer_and_a_member_without_a_bond(nodes: Nodes) -> None:
    first, second, third = await nodes.form(V2(), V2(), V1())
    observer = await nodes.add()
    await observer.start(V1(), leadership=Observer()).when().online()
    await third.restart(V2())
    await until(lambda: len(list(first.group.bonds())) == 3)
    with pytest.raises(VersionNotInForce, match=f"{observer.peer.short} runs version 1"):
        await first.group.upgrade()
    await third.group.close()  # It ran version 2 last, but may come back with any code.
    await observer.restart(V2(), leadership=Observer())
    with pytest.raises(VersionNotInForce, match=f"{third.peer.short} is not connected"):
        await observer.group.upgrade()
    await second.group.execute(AddV2(1))
    await third.start(V1()).when().online()
    assert await third.group.query(Total()) == 1


@pytest.mark.slow
async def test_one_member_without_auto_upgrade_makes_the_group_wait_for_upgrade(
    nodes: Nodes,
) -> None:
    *_, last = await nodes.form(V2(), V2(), V1())
    await last.restart(V2(), auto_upgrade=False)
    for node in nodes:
        await node.group.execute(AddV2(1))
    assert last.machine.migrations == []
    follower = (await nodes.by_role())[-1]
    await until(lambda: len(list(follower.group.bonds())) == 2)
    assert await follower.group.upgrade() == 2
    assert await asyncio.gather(*(node.group.upgrade() for node in nodes)) == [2, 2, 2]
    assert [(node.machine.total, node.machine.migrations) for node in nodes] == [(300, [2])] * 3


async def test_refused_spec_is_proposed_again_without_a_busy_loop(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    (node,) = await nodes.form(V1())
    on_submit, refused_at = raft_leader.on_submit, list[float]()

    def refuse_at_first(core: Core, submit: Submit) -> None:
        if submit.kind is EntryKind.VERSION and len(refused_at) < 20:
            refused_at.append(core.now)
            core.respond(Refused(submit.token, None, "a leadership transfer is in progress"))
        else:
            on_submit(core, submit)

    monkeypatch.setattr(raft_leader, "on_submit", refuse_at_first)
    monkeypatch.setattr(steady, "is_steady", Mock(return_value=False))  # as during a transfer
    group = await node.restart(V2())
    await group.when().machine_version(2)
    assert refused_at[-1] - refused_at[0] > group.settings.heartbeat_interval


@pytest.mark.slow
async def test_snapshot_is_migrated_only_if_it_precedes_the_activation(nodes: Nodes) -> None:
    (node,) = await nodes.form(V1())
    await node.group.execute(Add(3))
    await node.group.snapshot()
    await (await node.restart(V2())).when().machine_version(2)
    await node.restart(V2())
    assert (node.machine.total, node.machine.migrations, node.machine.seen) == (300, [2], [])
    await node.group.snapshot()
    await node.restart(V2(), auto_upgrade=False)
    assert (node.machine.total, node.machine.migrations) == (300, [])
    assert node.group.machine_version == 2


class Durable(V2):
    """A machine that keeps its state, and its version, from one start to the next."""

    def __init__(self) -> None:
        super().__init__()
        self.last: LogId | None = None
        self.stored_version = 1

    def last_applied(self) -> LogId | None:
        return self.last

    def apply(self, command: object, context: ApplyContext) -> int:
        self.last = context.log_id
        return super().apply(command, context)

    def migrate(self, version: int) -> None:
        if version > self.stored_version:
            self.stored_version = version
            super().migrate(version)


async def test_durable_machine_resumes_in_the_version_in_force(nodes: Nodes) -> None:
    (node,) = await nodes.form(V1(), auto_upgrade=False)
    machine = Durable()
    await (await node.restart(machine)).execute(AddV2(3))
    await node.group.upgrade()
    await (await node.restart(machine)).execute(AddV2(1))
    await (await node.restart(machine)).execute(AddV2(1))
    assert (machine.total, machine.seen, machine.migrations) == (500, [1, 2, 2], [2])


async def test_durable_machine_that_lost_its_migration_restores_the_snapshot(nodes: Nodes) -> None:
    (node,) = await nodes.form(V1(), auto_upgrade=False)
    machine = Durable()
    await (await node.restart(machine)).execute(AddV2(3))
    await node.group.upgrade()
    snapshots_of(node.group).inventory.prune_target = lambda _: 0  # type: ignore[method-assign, union-attr]
    await node.group.snapshot()
    machine.total, machine.stored_version = 3, 1
    assert await (await node.restart(machine)).query(Total()) == 300


@pytest.mark.slow
@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_old_code_stops_at_its_own_log_and_new_code_continues(
    nodes: Nodes, has_snapshot: bool
) -> None:
    (node,) = await nodes.form(V1())
    await node.group.execute(Add(1))
    await (await node.restart(V2())).when().machine_version(2)
    await node.group.execute(AddV2(1))
    if has_snapshot:
        await node.group.snapshot()
    await node.group.close()
    error = await node.failure(V1())
    assert isinstance(error, GroupMismatch)
    assert "version 2" in str(error)
    assert node.machine.total == (0 if has_snapshot else 1)
    assert await node.total_with(V2()) == 200


@pytest.mark.slow
async def test_old_code_does_not_restore_a_newer_snapshot_from_the_leader(nodes: Nodes) -> None:
    await nodes.form(V2(), V2(), V1())
    *others, late = nodes
    await late.restart(V2(), auto_upgrade=False)
    await late.group.snapshot()
    leader = (await nodes.by_role())[0]
    if leader is late:
        await late.group.transfer_leadership()
    # The node stores nothing from here on, so it is rolled back without the activation.
    driver_of(late.group).detach()
    await others[0].group.upgrade()
    await late.group.close()
    for node in others:
        await node.group.execute(AddV2(1))
    for node in others:
        await node.group.query(Total())
        await node.group.snapshot()
    error = await late.failure(V1())
    assert isinstance(error, GroupMismatch)
    assert "in the snapshot" in str(error)
    assert late.machine.total == 0


async def test_old_code_without_a_log_stops_before_it_becomes_a_member(nodes: Nodes) -> None:
    (first,) = await nodes.form(V2())
    assert isinstance(await (await nodes.add()).failure(V1()), GroupMismatch)
    await first.group.execute(Clear())
    assert len((await first.group.inspect()).members) == 1


async def test_error_in_migrate_stops_the_node_and_keeps_the_log(nodes: Nodes) -> None:
    class Broken(V2):
        def migrate(self, version: int) -> None:
            raise KeyError("cents")

    (node,) = await nodes.form(V2())
    await node.group.execute(AddV2(1))
    await node.group.close()
    error = await node.failure(Broken())
    assert isinstance(error, ApplyError)
    assert "migrate(2)" in str(error)
    assert await node.total_with(V2()) == 100


@pytest.mark.slow
async def test_online_raises_on_nodes_that_replay_a_failing_command(nodes: Nodes) -> None:
    class Broken(V1):
        def apply(self, command: Add, context: ApplyContext) -> int:
            return 1 // command.amount

    first, second = await nodes.form(V1(), V1())
    await first.group.execute_many([Add(1)] * 300 + [Add(0)])
    await asyncio.gather(first.group.close(), second.group.close())
    # The leader may stop before it has cleared the follower, which then applies nothing.
    starts = [asyncio.create_task(each.failure(Broken())) for each in (first, second)]
    error = await next(asyncio.as_completed(starts))
    assert isinstance(error, ApplyError)
    assert "To refuse a command, raise mosaik.Rejected" in str(error)
    for node, start in zip((first, second), starts, strict=True):
        assert not replica_of(node.group).state.online.value
        start.cancel()
    await asyncio.wait(starts)


async def test_join_refuses_a_version_out_of_range(nodes: Nodes) -> None:
    class Dated(V1):
        @property
        def version(self) -> int:
            return 20260101

    with pytest.raises(ConfigError, match="from 1 to 1000"):
        (await nodes.add()).start(Dated())


async def test_activation_of_two_versions_migrates_twice(nodes: Nodes) -> None:
    class V3(V2):
        @property
        def version(self) -> int:
            return 3

    (node,) = await nodes.form(V1())
    await (await node.restart(V3())).when().machine_version(3)
    assert node.machine.migrations == [2, 3]
