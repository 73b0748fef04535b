"""A running node never goes back when its store does."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from mosaik.cli import main
from mosaik.errors import (
    GroupTerminated,
    OutcomeUnknown,
    StorageLocked,
    UnexpectedStore,
)
from mosaik.machines import Counter
from mosaik.replica import lifecycle
from mosaik.storage.framework.store import EngineStore
from tests.replica.log.rollbacks import (
    Cluster,
    Image,
    assert_lost,
    cluster,
    count_to,
    images,
    notice_quickly,
)
from tests.waiting import leave_time, until

__all__ = ["cluster", "notice_quickly"]


@pytest.mark.slow_variants
@pytest.mark.parametrize(("count", "is_emptied"), [(1, False), (2, False), (2, True)])
async def test_rolled_back_members_are_repaired_by_the_intact_one(
    cluster: Cluster, count: int, is_emptied: bool
) -> None:
    members = await cluster.form()
    members.sort(key=lambda each: not each.group.is_leader)
    old = [Image() for _ in members] if is_emptied else images(members)
    await count_to(5, members)
    stores = [each.hard_state.store for each in members]
    await cluster.roll_back(members[:count], old)
    assert [await each.value() for each in members] == [5, 5, 5]
    await count_to(6, members)
    assert [await each.value() for each in members] == [6, 6, 6]
    assert [each.hard_state.store for each in members] == stores


@pytest.mark.slow_variants
@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("is_emptied", [False, True])
async def test_group_ends_when_no_member_has_an_applied_entry(
    cluster: Cluster, size: int, is_emptied: bool
) -> None:
    members = await cluster.form(size)
    old = [Image() for _ in members] if is_emptied else images(members)
    await count_to(5, members)
    await cluster.roll_back(members, old)
    await assert_lost(members)


@pytest.mark.slow
async def test_rolled_back_majority_waits_for_an_unreachable_member(cluster: Cluster) -> None:
    away, *others = members = await cluster.form(has_data_dir=True)
    old = images(others)
    await count_to(5, members)
    cluster.hub.isolate(away.node.peer)
    await cluster.roll_back(others, old)
    cluster.hub.isolate(away.node.peer)
    await leave_time(0.5)
    assert [(each.group.leader, await each.value()) for each in others] == [(None, 5)] * 2
    cluster.hub.heal()
    await count_to(6, members)


@pytest.mark.slow
async def test_term_and_vote_survive_a_rollback(cluster: Cluster) -> None:
    members = await cluster.form()
    old, term = images(members), members[0].hard_state.term
    at = next(at for at, each in enumerate(members) if not each.group.is_leader)
    leader = next(each for each in members if each.group.is_leader)
    await leader.group.transfer_leadership(members[at].node.peer)
    await count_to(5, members)
    cluster.hub.isolate(members[at].node.peer)
    await until(lambda: members[at].group.leader is None)
    before = members[at].hard_state
    assert before.term > term
    for _ in range(2):
        await members[at].roll_back(old[at])
        assert members[at].hard_state == before
    cluster.hub.heal()
    await count_to(6, members)


@pytest.mark.slow
async def test_snapshot_survives_a_rollback_to_before_it(cluster: Cluster) -> None:
    [member] = members = await cluster.form(1, has_data_dir=True)
    old = member.server.image()
    await count_to(5, members)
    await member.group.snapshot()
    await member.roll_back(old)
    await count_to(6, members)
    await member.group.close()
    member.join()
    assert (await member.group.execute(Counter.Increment(1))).result == 7


@pytest.mark.slow
async def test_node_ends_when_its_store_brings_back_a_replaced_entry(cluster: Cluster) -> None:
    members = await cluster.form()
    deposed, *others = sorted(members, key=lambda each: not each.group.is_leader)
    before = deposed.server.image()
    cluster.hub.isolate(deposed.node.peer)
    with pytest.raises(OutcomeUnknown):
        await deposed.group.execute(Counter.Increment(100), timeout=0.2)
    await until(lambda: len(deposed.server.image()) > len(before))
    old = deposed.server.image()
    await count_to(5, others)
    cluster.hub.heal()
    await count_to(6, members)
    await deposed.roll_back(old)
    assert isinstance(await deposed.cause(), UnexpectedStore)
    await count_to(7, others)


@pytest.mark.slow
async def test_node_ends_when_restarted_voters_replace_an_applied_entry(cluster: Cluster) -> None:
    witness, *others = members = await cluster.form()
    old = images(members)
    await count_to(5, members)
    for each in members:
        cluster.hub.isolate(each.node.peer)
    await witness.roll_back(old[0])
    for each, image in zip(others, old[1:], strict=True):
        await each.group.close()
        each.server.fail_over(image)
        each.join()
    cluster.hub.heal()
    cluster.hub.isolate(witness.node.peer)
    for value in (2, 3):
        await count_to(value, others)
    stored = witness.server.image()
    cluster.hub.heal()
    await assert_lost([witness], "continues without it")
    assert witness.server.image().keys() == stored.keys()


@pytest.mark.slow_variants
@pytest.mark.parametrize("size", [1, 3])
async def test_group_continues_without_loss_after_the_newer_server_is_back(
    cluster: Cluster, size: int
) -> None:
    members = await cluster.form(size, has_data_dir=True)
    old = images(members)
    await count_to(5, members)
    new = images(members)
    await cluster.roll_back(members, old)
    await assert_lost(members)
    for each, image in zip(members, new, strict=True):
        await each.group.close()
        each.server.fail_over(image)
        each.join()
    await members[0].group.when().online()
    assert await members[0].group.query(Counter.Value()) == 5


def keep_marks_pending(store: EngineStore) -> None:
    """Stand in for `EngineStore.idle`, which flushes the watermark."""


@pytest.mark.parametrize("has_reopened", [False, True])
async def test_restart_on_the_rolled_back_store_is_refused(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, has_reopened: bool
) -> None:
    """The watermark lags. It must catch up at the failure, or else at the reopening."""
    if has_reopened:
        monkeypatch.setattr(EngineStore, "is_remote", False)
    else:
        monkeypatch.setattr(lifecycle, "_PERMANENT_ERRORS", (StorageLocked,))
    monkeypatch.setattr("mosaik.replica.log.repair_fetch.MAX_WAIT", 0.0)
    monkeypatch.setattr(EngineStore, "idle", keep_marks_pending)
    monkeypatch.setattr("mosaik.storage.framework.format.watermark.MAX_LAG", 1000.0)
    [member] = members = await cluster.form(1, has_data_dir=True)
    old = member.server.image()
    await count_to(5, members)
    member.server.fail_over(old)
    with pytest.raises(GroupTerminated):
        await member.group.execute(Counter.Increment(1))
    await member.group.close()
    member.join()
    with pytest.raises(GroupTerminated, match="were acknowledged"):
        await member.group.when().online()


@pytest.mark.slow_variants
@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_group_continues_after_the_forced_recovery_that_the_error_names(
    cluster: Cluster, tmp_path: Path, size: int, has_snapshot: bool
) -> None:
    members = await cluster.form(size, has_data_dir=True)
    old = images(members)
    if has_snapshot:
        await count_to(3, members)
        await asyncio.gather(*(each.group.snapshot() for each in members))
    await count_to(5, members)
    await cluster.roll_back(members, old)
    await assert_lost(members, "`mosaik recover plan --rolled-back`")
    plan = str(tmp_path / "plan.json")

    def run(*arguments: Any) -> None:
        assert main(["recover", *arguments]) == 0

    urls = [each.url for each in members]
    snapshots = [f"--snapshots=file://{each.node.data_dir}/snapshots" for each in members]
    await asyncio.to_thread(run, "plan", "--rolled-back", *urls, *snapshots, "-o", plan)
    for each, option in zip(members, snapshots, strict=True):
        await each.group.close()
        await asyncio.to_thread(run, "apply", plan, each.url, option, "--yes")
    for each in members:
        each.join()
    for each in members:
        await each.group.when().online()
        assert await each.group.query(Counter.Value()) == 5
