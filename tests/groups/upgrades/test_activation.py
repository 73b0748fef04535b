"""When a machine version comes into force, and what the machine sees of that."""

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
from tests.groups.upgrades.support import (
    CONSENSUS,
    MANUAL_UPGRADE,
    V1,
    V2,
    Add,
    AddV2,
    Clear,
    Total,
    start_error,
    total_with,
)
from tests.support.members import Members
from tests.support.probes import driver_of, replica_of, snapshots_of
from tests.waiting import until


@pytest.mark.slow
async def test_new_group_starts_at_the_version_of_its_nodes(members: Members) -> None:
    for member in await members.form(3, machine=V2, consensus=MANUAL_UPGRADE):
        assert member.group.machine_version == 2
        await member.group.execute(Clear())
        assert (set(member.machine.seen), member.machine.migrations) == ({2}, [2])
        assert (await member.group.inspect()).machine_version == 2


@pytest.mark.slow
async def test_version_rises_with_the_last_node_and_old_entries_keep_their_meaning(
    members: Members,
) -> None:
    await members.form(3, machine=V1)
    first, second, third = members
    await first.group.execute(Add(1))
    await first.restart(machine=V2)
    await first.group.execute(AddV2(2))
    await first.restart(machine=V1)  # a rollback
    assert await first.group.query(Total()) == 3
    for member in (first, second, third):
        assert member.group.machine_version == 1
        await member.restart(machine=V2)
    await first.group.when().machine_version(2)
    assert (await second.group.execute(AddV2(2, times=2))).result == 700
    await third.restart(machine=V2)
    assert await third.group.query(Total()) == 700
    assert (third.machine.seen, third.machine.migrations) == ([1, 1, 2], [2])


@pytest.mark.slow
async def test_upgrade_names_an_old_observer_and_a_member_without_a_bond(members: Members) -> None:
    first, second, third = [await members.add(machine=code) for code in (V2, V2, V1)]
    await members.form(3)
    observer = await members.start(machine=V1, consensus=CONSENSUS | {"leadership": Observer()})
    await third.restart(machine=V2)
    await until(lambda: len(list(first.group.bonds())) == 3)
    with pytest.raises(VersionNotInForce, match=f"{observer.peer.short} runs version 1"):
        await first.group.upgrade()
    await third.stop()  # It ran version 2 last, but may come back with any code.
    await observer.restart(machine=V2)
    with pytest.raises(VersionNotInForce, match=f"{third.peer.short} is not connected"):
        await observer.group.upgrade()
    await second.group.execute(AddV2(1))
    await third.start(machine=V1)
    assert await third.group.query(Total()) == 1


@pytest.mark.slow
async def test_one_member_without_auto_upgrade_makes_the_group_wait_for_upgrade(
    members: Members,
) -> None:
    *_, last = [await members.add(machine=code) for code in (V2, V2, V1)]
    await members.form(3)
    await last.restart(machine=V2, consensus=MANUAL_UPGRADE)
    for member in members:
        await member.group.execute(AddV2(1))
    assert last.machine.migrations == []
    follower = (await members.leader_first())[-1]
    await until(lambda: len(list(follower.group.bonds())) == 2)
    assert await follower.group.upgrade() == 2
    assert await asyncio.gather(*(member.group.upgrade() for member in members)) == [2, 2, 2]
    assert [(member.machine.total, member.machine.migrations) for member in members] == [
        (300, [2])
    ] * 3


async def test_refused_spec_is_proposed_again_without_a_busy_loop(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start(machine=V1)
    on_submit, refused_at = raft_leader.on_submit, list[float]()

    def refuse_at_first(core: Core, submit: Submit) -> None:
        if submit.kind is EntryKind.VERSION and len(refused_at) < 20:
            refused_at.append(core.now)
            core.respond(Refused(submit.token, None, "a leadership transfer is in progress"))
        else:
            on_submit(core, submit)

    monkeypatch.setattr(raft_leader, "on_submit", refuse_at_first)
    monkeypatch.setattr(steady, "is_steady", Mock(return_value=False))  # as during a transfer
    group = await member.restart(machine=V2)
    await group.when().machine_version(2)
    assert refused_at[-1] - refused_at[0] > group.settings.heartbeat_interval


@pytest.mark.slow
async def test_snapshot_is_migrated_only_if_it_precedes_the_activation(members: Members) -> None:
    member = await members.start(machine=V1)
    await member.group.execute(Add(3))
    await member.group.snapshot()
    await (await member.restart(machine=V2)).when().machine_version(2)
    await member.restart(machine=V2)
    assert (member.machine.total, member.machine.migrations, member.machine.seen) == (300, [2], [])
    await member.group.snapshot()
    await member.restart(machine=V2, consensus=MANUAL_UPGRADE)
    assert (member.machine.total, member.machine.migrations) == (300, [])
    assert member.group.machine_version == 2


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


@pytest.mark.slow
async def test_durable_machine_resumes_in_the_version_in_force(members: Members) -> None:
    member = await members.start(machine=V1, consensus=MANUAL_UPGRADE)
    machine = Durable()
    await (await member.restart(machine=machine)).execute(AddV2(3))
    await member.group.upgrade()
    await (await member.restart(machine=machine)).execute(AddV2(1))
    await (await member.restart(machine=machine)).execute(AddV2(1))
    assert (machine.total, machine.seen, machine.migrations) == (500, [1, 2, 2], [2])


async def test_durable_machine_that_lost_its_migration_restores_the_snapshot(
    members: Members,
) -> None:
    member = await members.start(machine=V1, consensus=MANUAL_UPGRADE)
    machine = Durable()
    await (await member.restart(machine=machine)).execute(AddV2(3))
    await member.group.upgrade()
    snapshots_of(member.group).inventory.prune_target = lambda _: 0  # type: ignore[method-assign, union-attr]
    await member.group.snapshot()
    machine.total, machine.stored_version = 3, 1
    assert await (await member.restart(machine=machine)).query(Total()) == 300


@pytest.mark.slow
@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_old_code_stops_at_its_own_log_and_new_code_continues(
    members: Members, has_snapshot: bool
) -> None:
    member = await members.start(machine=V1)
    await member.group.execute(Add(1))
    await (await member.restart(machine=V2)).when().machine_version(2)
    await member.group.execute(AddV2(1))
    if has_snapshot:
        await member.group.snapshot()
    await member.stop()
    error = await start_error(member, machine=V1)
    assert isinstance(error, GroupMismatch)
    assert "version 2" in str(error)
    assert member.machine.total == (0 if has_snapshot else 1)
    assert await total_with(member, V2) == 200


@pytest.mark.slow
async def test_old_code_does_not_restore_a_newer_snapshot_from_the_leader(members: Members) -> None:
    for code in (V2, V2, V1):
        await members.add(machine=code)
    await members.form(3)
    *others, late = members
    await late.restart(machine=V2, consensus=MANUAL_UPGRADE)
    await late.group.snapshot()
    leader = (await members.leader_first())[0]
    if leader is late:
        await late.group.transfer_leadership()
    # The node stores nothing from here on, so it is rolled back without the activation.
    driver_of(late.group).detach()
    await others[0].group.upgrade()
    await late.stop()
    for member in others:
        await member.group.execute(AddV2(1))
    for member in others:
        await member.group.query(Total())
        await member.group.snapshot()
    error = await start_error(late, machine=V1, consensus=CONSENSUS)
    assert isinstance(error, GroupMismatch)
    assert "in the snapshot" in str(error)
    assert late.machine.total == 0


@pytest.mark.slow
async def test_old_code_without_a_log_stops_before_it_becomes_a_member(members: Members) -> None:
    first = await members.start(machine=V2)
    assert isinstance(await start_error(await members.add(), machine=V1), GroupMismatch)
    await first.group.execute(Clear())
    assert len((await first.group.inspect()).members) == 1


async def test_error_in_migrate_stops_the_node_and_keeps_the_log(members: Members) -> None:
    class Broken(V2):
        def migrate(self, version: int) -> None:
            raise KeyError("cents")

    member = await members.start(machine=V2)
    await member.group.execute(AddV2(1))
    await member.stop()
    error = await start_error(member, machine=Broken)
    assert isinstance(error, ApplyError)
    assert "migrate(2)" in str(error)
    assert await total_with(member, V2) == 100


@pytest.mark.slow
async def test_online_raises_on_nodes_that_replay_a_failing_command(members: Members) -> None:
    class Broken(V1):
        def apply(self, command: Add, context: ApplyContext) -> int:
            return 1 // command.amount

    await members.form(2, machine=V1)
    first, second = members
    await first.group.execute_many([Add(1)] * 300 + [Add(0)])
    await asyncio.gather(first.stop(), second.stop())
    # The leader may stop before it has cleared the follower, which then applies nothing.
    starts = [asyncio.create_task(start_error(each, machine=Broken)) for each in (first, second)]
    error = await next(asyncio.as_completed(starts))
    assert isinstance(error, ApplyError)
    assert "To refuse a command, raise mosaik.Rejected" in str(error)
    for member, start in zip((first, second), starts, strict=True):
        assert not replica_of(member.group).state.online.value
        start.cancel()
    await asyncio.wait(starts)


async def test_join_refuses_a_version_out_of_range(members: Members) -> None:
    class Dated(V1):
        @property
        def version(self) -> int:
            return 20260101

    with pytest.raises(ConfigError, match="from 1 to 1000"):
        await members.join(machine=Dated)


@pytest.mark.slow
async def test_activation_of_two_versions_migrates_twice(members: Members) -> None:
    class V3(V2):
        @property
        def version(self) -> int:
            return 3

    member = await members.start(machine=V1)
    await (await member.restart(machine=V3)).when().machine_version(3)
    assert member.machine.migrations == [2, 3]
