"""A running node never goes back when its store does."""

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
from mosaik.storage.framework.access import EngineAccess
from mosaik.storage.framework.store import EngineStore
from tests.replica.log.rollbacks import (
    Image,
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
    weak_value,
)
from tests.support.members import Members
from tests.waiting import leave_time, until

__all__ = ["notice_quickly"]


@pytest.mark.slow
@pytest.mark.parametrize(("count", "is_emptied"), [(1, False), (2, False), (2, True)])
async def test_rolled_back_members_are_repaired_by_the_intact_one(
    members: Members, count: int, is_emptied: bool
) -> None:
    await form_on_servers(members)
    members.sort(key=lambda each: not each.group.is_leader)
    old = [Image() for _ in members] if is_emptied else images(members)
    await count_to(5, members)
    stores = [hard_state_of(each).store for each in members]
    await roll_back_together(members[:count], old)
    assert [await weak_value(each) for each in members] == [5, 5, 5]
    await count_to(6, members)
    assert [await weak_value(each) for each in members] == [6, 6, 6]
    assert [hard_state_of(each).store for each in members] == stores


@pytest.mark.slow_variants
@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("is_emptied", [False, True])
async def test_group_ends_when_no_member_has_an_applied_entry(
    members: Members, size: int, is_emptied: bool
) -> None:
    await form_on_servers(members, size)
    old = [Image() for _ in members] if is_emptied else images(members)
    await count_to(5, members)
    await roll_back_together(members, old)
    await assert_lost(members)


@pytest.mark.slow
async def test_rolled_back_majority_waits_for_an_unreachable_member(members: Members) -> None:
    away, *others = await form_on_servers(members, has_data_dir=True)
    old = images(others)
    await count_to(5, members)
    members.world.hub.isolate(away.peer)
    await roll_back_together(others, old)
    members.world.hub.isolate(away.peer)
    await leave_time(0.5)
    assert [(each.group.leader, await weak_value(each)) for each in others] == [(None, 5)] * 2
    members.world.hub.heal()
    await count_to(6, members)


@pytest.mark.slow
async def test_term_and_vote_survive_a_rollback(members: Members) -> None:
    await form_on_servers(members)
    old, term = images(members), hard_state_of(members[0]).term
    at = next(at for at, each in enumerate(members) if not each.group.is_leader)
    leader = next(each for each in members if each.group.is_leader)
    await leader.group.transfer_leadership(members[at].peer)
    await count_to(5, members)
    members.world.hub.isolate(members[at].peer)
    await until(lambda: members[at].group.leader is None)
    before = hard_state_of(members[at])
    assert before.term > term
    for _ in range(2):
        await roll_back(members[at], old[at])
        assert hard_state_of(members[at]) == before
    members.world.hub.heal()
    await count_to(6, members)


@pytest.mark.slow
async def test_snapshot_survives_a_rollback_to_before_it(members: Members) -> None:
    [member] = await form_on_servers(members, 1, has_data_dir=True)
    old = member.storage.image()
    await count_to(5, members)
    await member.group.snapshot()
    await roll_back(member, old)
    await count_to(6, members)
    await member.stop()
    member.join()
    assert (await member.group.execute(Counter.Increment(1))).result == 7


@pytest.mark.slow
async def test_node_ends_when_its_store_brings_back_a_replaced_entry(members: Members) -> None:
    await form_on_servers(members)
    deposed, *others = sorted(members, key=lambda each: not each.group.is_leader)
    before = deposed.storage.image()
    members.world.hub.isolate(deposed.peer)
    with pytest.raises(OutcomeUnknown):
        await deposed.group.execute(Counter.Increment(100), timeout=0.2)
    await until(lambda: len(deposed.storage.image()) > len(before))
    old = deposed.storage.image()
    await count_to(5, others)
    members.world.hub.heal()
    await count_to(6, members)
    await roll_back(deposed, old)
    assert isinstance(await cause_of_end(deposed), UnexpectedStore)
    await count_to(7, others)


@pytest.mark.slow
async def test_node_ends_when_restarted_voters_replace_an_applied_entry(members: Members) -> None:
    witness, *others = await form_on_servers(members)
    old = images(members)
    await count_to(5, members)
    for each in members:
        members.world.hub.isolate(each.peer)
    await roll_back(witness, old[0])
    for each, image in zip(others, old[1:], strict=True):
        await each.stop()
        each.storage.fail_over(image)
        each.join()
    members.world.hub.heal()
    members.world.hub.isolate(witness.peer)
    for value in (2, 3):
        await count_to(value, others)
    stored = witness.storage.image()
    members.world.hub.heal()
    await assert_lost([witness], "continues without it")
    assert witness.storage.image().keys() == stored.keys()


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
async def test_group_continues_without_loss_after_the_newer_server_is_back(
    members: Members, size: int
) -> None:
    await form_on_servers(members, size, has_data_dir=True)
    old = images(members)
    await count_to(5, members)
    new = images(members)
    await roll_back_together(members, old)
    await assert_lost(members)
    for each, image in zip(members, new, strict=True):
        await each.stop()
        each.storage.fail_over(image)
        each.join()
    await members[0].group.when().online()
    assert await members[0].group.query(Counter.Value()) == 5


def keep_marks_pending(store: EngineStore) -> None:
    """Stand in for `EngineStore.idle`, which flushes the watermark."""


@pytest.mark.slow
@pytest.mark.parametrize("has_reopened", [False, True])
async def test_restart_on_the_rolled_back_store_is_refused(
    members: Members, monkeypatch: pytest.MonkeyPatch, has_reopened: bool
) -> None:
    """The watermark lags. It must catch up at the failure, or else at the reopening."""
    if has_reopened:
        monkeypatch.setattr(EngineAccess, "is_remote", False)
    else:
        monkeypatch.setattr(lifecycle, "_PERMANENT_ERRORS", (StorageLocked,))
    monkeypatch.setattr("mosaik.replica.log.repair_fetch.MAX_WAIT", 0.0)
    monkeypatch.setattr(EngineStore, "idle", keep_marks_pending)
    monkeypatch.setattr("mosaik.storage.framework.format.watermark.MAX_LAG", 1000.0)
    [member] = await form_on_servers(members, 1, has_data_dir=True)
    old = member.storage.image()
    await count_to(5, members)
    member.storage.fail_over(old)
    with pytest.raises(GroupTerminated):
        await member.group.execute(Counter.Increment(1))
    await member.stop()
    member.join()
    with pytest.raises(GroupTerminated, match="were acknowledged"):
        await member.group.when().online()


@pytest.mark.slow_variants
@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_group_continues_after_the_forced_recovery_that_the_error_names(
    members: Members, tmp_path: Path, size: int, has_snapshot: bool
) -> None:
    await form_on_servers(members, size, has_data_dir=True)
    old = images(members)
    if has_snapshot:
        await count_to(3, members)
        await asyncio.gather(*(each.group.snapshot() for each in members))
    await count_to(5, members)
    await roll_back_together(members, old)
    await assert_lost(members, "`mosaik recover plan --rolled-back`")
    plan = str(tmp_path / "plan.json")

    def run(*arguments: Any) -> None:
        assert main(["recover", *arguments]) == 0

    urls = [url_of(each) for each in members]
    snapshots = [f"--snapshots=file://{each.directory}/snapshots" for each in members]
    await asyncio.to_thread(run, "plan", "--rolled-back", *urls, *snapshots, "-o", plan)
    for each, option in zip(members, snapshots, strict=True):
        await each.stop()
        await asyncio.to_thread(run, "apply", plan, url_of(each), option, "--yes")
    for each in members:
        each.join()
    for each in members:
        await each.group.when().online()
        assert await each.group.query(Counter.Value()) == 5
