"""History is retained for its time and within its size, across restarts, unless a disk is full."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import time_machine

from mosaik import ConfigError, SnapshotPolicy
from mosaik.errors import StorageFull
from mosaik.storage.backup.format import check_backup
from tests.groups.runtime.snapshots.harness import (
    ONE,
    AnyGroup,
    FlakyStore,
    fail,
    files,
    pruned_index,
    running,
)


async def add_interval(group: AnyGroup) -> int:
    """Append almost 9 kB, and return the index of a snapshot after them."""
    await group.execute_many([ONE] * 110)
    return (await group.snapshot()).index


@pytest.mark.real_time
async def test_log_starts_at_the_newest_snapshot_that_is_old_enough(tmp_path: Path) -> None:
    now, taken, pruned = datetime.now(UTC), list[int](), list[int]()
    for hours in range(4):
        with time_machine.travel(now + timedelta(hours=hours)):
            async with running(tmp_path, keep=1, history=5400) as group:
                taken.append(await add_interval(group))
                pruned.append(await pruned_index(group))
    assert pruned == [0, 0, *taken[:2]]
    assert len(files(tmp_path)) == 3
    async with running(tmp_path, keep=1, history=5400) as group:
        await group.backup(tmp_path / "backup", history=True)
    assert check_backup(tmp_path / "backup").logs[0].last_pruned.index == taken[1]


async def test_history_stays_within_its_size_before_and_after_a_restart(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    taken = [0, 0]
    for _ in range(2):
        async with running(tmp_path, keep=1, history=3600, history_size=22_000) as group:
            for _ in range(4):
                taken.append(await add_interval(group))
                assert await pruned_index(group) == taken[-3]
    assert caplog.text.count("would exceed [snapshots] history_size") == 2


async def test_snapshots_beyond_the_size_are_deleted_while_pruning_is_held(tmp_path: Path) -> None:
    async with running(tmp_path, keep=1, history=3600, history_size=22_000) as group:
        with group._running.snapshots.require_inventory().pin_oldest(group.applied):
            for _ in range(8):
                await add_interval(group)
            assert (await pruned_index(group), len(files(tmp_path))) == (0, 3)


async def test_full_snapshot_store_drops_the_history(tmp_path: Path) -> None:
    store = FlakyStore(tmp_path / "snapshots")
    async with running(tmp_path, history=3600, store=store) as group:
        taken = [await add_interval(group) for _ in range(4)]
        assert len(files(tmp_path)) == 4
        store.before_put = fail(StorageFull("no space"))
        with pytest.raises(StorageFull):
            await add_interval(group)
        assert (await pruned_index(group), len(files(tmp_path))) == (taken[-2], 2)


async def test_full_log_store_drops_the_history(tmp_path: Path) -> None:
    async with running(tmp_path, history=3600) as group:
        taken = [await add_interval(group) for _ in range(3)]
        assert group._running.snapshots.free_space()
        await add_interval(group)
        assert (await pruned_index(group), len(files(tmp_path))) == (taken[-1], 2)


@pytest.mark.parametrize("history", [-1, True, "1h", float("nan"), timedelta(hours=1)])
def test_policy_refuses_a_history_that_is_no_number_of_seconds(history: Any) -> None:
    with pytest.raises(ConfigError, match="a number of seconds"):
        SnapshotPolicy(history=history)
