"""A member saves what it has applied when its log is rolled back, and a recovery continues from there."""

import asyncio
import shutil
from unittest.mock import AsyncMock

import pytest

from mosaik.admin.force_new import plan
from mosaik.admin.force_new.apply import apply_plan
from mosaik.admin.force_new.plan import RecoveryPlan, make_plan
from mosaik.cli import main
from mosaik.consensus.state.core import Core
from mosaik.errors import (
    ConfigError,
    GroupTerminated,
    SnapshotUnavailable,
    StorageMismatch,
    StorageUnavailable,
)
from mosaik.machines import Counter
from mosaik.replica import lifecycle
from mosaik.storage.framework.store import EngineStore
from mosaik.storage.snapshots.archive import SnapshotArchive
from tests.planting import detection_test, replaces, skips
from tests.replica.log.rollbacks import (
    Image,
    Server,
    assert_lost,
    cause_of_end,
    count_to,
    form_on_servers,
    hard_state_of,
    images,
    notice_quickly,
    roll_back,
    roll_back_together,
    url_of,
)
from tests.support.members import Member, Members
from tests.support.probes import replica_of, snapshots_of
from tests.waiting import leave_time, until

__all__ = ["notice_quickly"]


@pytest.fixture(autouse=True)
def give_up_repairs_quickly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mosaik.replica.log.repair_fetch.MAX_WAIT", 0.0)


async def lose_entries(members: Members, size: int) -> list[Member]:
    """Return closed members that had counted to 5, and whose stores went back to 1."""
    await form_on_servers(members, size, has_data_dir=True)
    old = images(members)
    await count_to(3, members)
    await count_to(5, members)
    await roll_back_together(members, old)
    await assert_lost(members)
    return members


async def lose_only_entries(members: Members) -> list[Member]:
    """Like `lose_entries`, but the three members can restart, which a lost hard state would prevent."""
    with pytest.MonkeyPatch.context() as patch:
        # New positions would change the hard state once per heartbeat interval.
        skips(Core.record_position).plant(patch)
        return await lose_entries(members, 3)


async def plan_for(members: list[Member]) -> RecoveryPlan:
    for each in members:
        await each.stop()
    return await asyncio.to_thread(make_plan, [url_of(each) for each in members], rolled_back=True)


async def recover(recovery: RecoveryPlan, members: list[Member]) -> list[int]:
    """Apply a plan, and return what the members count afterwards."""
    for each in members:
        assert await asyncio.to_thread(apply_plan, recovery, url_of(each))
    for each in members:
        each.join()
    for each in members:
        await each.group.when().online()
        assert hard_state_of(each).cluster_id.hex() != recovery.cluster_id
    return [await each.group.query(Counter.Value()) for each in members]


@pytest.mark.slow
async def test_recovery_continues_from_the_newest_state_of_any_member(members: Members) -> None:
    await lose_entries(members, 3)
    for each in members[::2]:
        shutil.rmtree(each.directory / "snapshots", ignore_errors=True)
    recovery = await plan_for(members)
    assert await recover(recovery, members) == [5, 5, 5]
    assert (recovery.peer, recovery.lost_indexes) == (members[1].peer.hex(), None)


@pytest.mark.slow
async def test_saved_state_outlasts_a_restart_on_the_rolled_back_stores(members: Members) -> None:
    await lose_only_entries(members)
    for each in members:
        await each.stop()
        each.join()
    await until(lambda: all(replica_of(each.group).opened for each in members))
    for each in members:
        await snapshots_of(each.group).wait_for_scan()
    await leave_time(0.5)
    assert all([*each.directory.glob("snapshots/*.snap")] for each in members)
    assert await recover(await plan_for(members), members) == [5, 5, 5]


@pytest.mark.slow
async def test_member_that_is_stopped_while_it_waits_saves_its_state(members: Members) -> None:
    member, *_ = await form_on_servers(members, has_data_dir=True)
    old = member.storage.image()
    await count_to(5, members)
    members.world.hub.isolate(member.peer)
    await roll_back(member, old)
    assert await recover(await plan_for([member]), [member]) == [5]


async def close_during_outage(member: Member, *, is_noticed: bool = True) -> None:
    def fail(_: Server) -> None:
        raise StorageUnavailable("the server is down")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Server, "image", fail)
        if is_noticed:
            await until(lambda: replica_of(member.group).store_error)
        await member.stop()


@pytest.mark.slow
@pytest.mark.parametrize("is_noticed", [False, True])
async def test_member_that_is_stopped_during_an_outage_saves_its_state(
    members: Members, monkeypatch: pytest.MonkeyPatch, is_noticed: bool
) -> None:
    if not is_noticed:
        monkeypatch.setattr(lifecycle, "_OWNERSHIP_CHECK_INTERVAL", 1000.0)
    [member] = await form_on_servers(members, 1, has_data_dir=True)
    old = member.storage.image()
    await count_to(5, members)
    await close_during_outage(member, is_noticed=is_noticed)
    member.storage.fail_over(old)
    assert await recover(await plan_for(members), members) == [5]


async def test_intact_log_leaves_no_saved_state_behind(members: Members) -> None:
    def saved() -> list[str]:
        suffixes = (each.suffix for each in member.directory.rglob("*"))
        return [each for each in suffixes if each in (".snap", ".backup")]

    [member] = await form_on_servers(members, 1, has_data_dir=True)
    await close_during_outage(member)
    assert saved() == [".snap"]
    member.join()
    await count_to(2, members)
    await until(lambda: not saved())
    await member.stop()
    assert not saved()


async def test_saved_state_outlasts_a_failed_read_at_a_restart(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*_: object) -> None:
        raise SnapshotUnavailable("the server is busy")

    member, *_ = await lose_only_entries(members)
    await member.stop()
    with monkeypatch.context() as patch:
        patch.setattr(SnapshotArchive, "_scan", fail)
        member.join()
        await until(lambda: replica_of(member.group).opened)
        snapshots = snapshots_of(member.group)
        await snapshots.wait_for_scan()
        await snapshots.require_inventory().delete_unused(0)
    assert (await plan_for(members)).surviving_stores[0].saved_index


@pytest.mark.slow
async def test_plan_names_the_lost_indexes_if_no_state_was_saved(members: Members) -> None:
    [member] = await lose_entries(members, 1)
    shutil.rmtree(member.directory / "snapshots")
    last = member.group.applied
    assert (await plan_for(members)).lost_indexes == (last - 1, last)


async def test_failure_to_save_is_reported_by_the_node_and_by_the_plan(
    members: Members, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async def fail(*_: object) -> None:
        raise SnapshotUnavailable("no volume")

    monkeypatch.setattr(SnapshotArchive, "write", fail)
    [member] = await lose_entries(members, 1)
    last = member.group.applied
    with pytest.raises(GroupTerminated, match=f"index {last} was NOT saved: no volume"):
        await member.group.when().online()
    command = ["recover", "plan", "--rolled-back", url_of(member), "-o", f"{member.directory}/plan"]
    assert await asyncio.to_thread(main, command) == 0
    assert f"ENTRIES {last - 1} TO {last} ARE LOST" in capsys.readouterr().out


async def test_apply_refuses_unless_it_finds_the_state_that_the_plan_saw(members: Members) -> None:
    [member] = await lose_entries(members, 1)
    informed, before = await plan_for(members), member.storage.image().keys()
    away = member.directory.rename(member.directory.with_name("another host"))
    blind = await plan_for(members)
    assert blind.surviving_stores[0].unsearched
    with pytest.raises(SnapshotUnavailable, match="--snapshots"):
        await asyncio.to_thread(apply_plan, informed, url_of(member))
    away.rename(member.directory)
    with pytest.raises(StorageMismatch, match="the plan would lose"):
        await asyncio.to_thread(apply_plan, blind, url_of(member))
    assert member.storage.image().keys() == before


@pytest.mark.slow
async def test_plan_refuses_a_log_that_went_on_without_the_saved_state(members: Members) -> None:
    witness, *others = await lose_entries(members, 3)
    for each in others:
        await each.stop()
        shutil.rmtree(each.directory)
        each.directory.mkdir()
        each.join()
    await count_to(2, others)
    with pytest.raises(ConfigError, match="cannot be merged"):
        await plan_for(members)
    assert await recover(await plan_for([witness]), [witness]) == [5]


async def test_saved_backup_restores_the_state_of_an_emptied_store(members: Members) -> None:
    [member] = await form_on_servers(members, 1, has_data_dir=True)
    await count_to(5, members)
    await roll_back(member, Image())
    await cause_of_end(member)
    [backup] = member.directory.glob("applied-*.backup")
    await member.stop()
    member.storage.fail_over(Image())
    command = ["log", "restore", str(backup), url_of(member), "--new-cluster", "--yes"]
    assert (
        await asyncio.to_thread(
            main, [*command, f"--snapshots=file://{member.directory}/snapshots"]
        )
        == 0
    )
    await member.start()
    assert await member.group.query(Counter.Value()) == 5


NEWEST = test_recovery_continues_from_the_newest_state_of_any_member


test_planted_bug_is_detected = detection_test(
    {
        "nothing is saved": (NEWEST, replaces(lifecycle.RunningGroup._rescue_state, AsyncMock())),
        "no directory is recorded": (NEWEST, skips(EngineStore.record_data_dir)),
        "a later term wins": (
            test_plan_refuses_a_log_that_went_on_without_the_saved_state,
            skips(plan._require_applied_kept),
        ),
    }
)
