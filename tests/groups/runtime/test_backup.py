"""A backup of a running node holds all that was acknowledged, or there is none."""

from __future__ import annotations

import asyncio
from pathlib import Path

import msgspec
import pytest

from mosaik.admin.backup import read_backup
from mosaik.errors import StorageFull, StoragePoisoned, StorageUnavailable
from mosaik.groups.runtime import backup as online_backup
from mosaik.groups.runtime.lifecycle import RunningGroup
from mosaik.machines import Counter
from tests.groups.fakes import FakeStore, World
from tests.groups.runtime.log.test_storage_faults import Fault, formed
from tests.groups.test_group import close_all, join
from tests.waiting import until


def last_of(path: Path) -> int:
    """The last index that a backup holds."""
    return max(piece[-1].index for piece in read_backup(path) if isinstance(piece, list))


async def test_who_was_away_learns_first_what_is_committed(world: World, tmp_path: Path) -> None:
    nodes, _, groups = await formed(world)
    away = next(i for i, group in enumerate(groups) if not group.is_leader)
    given = groups[away - 1]
    world.hub.isolate(nodes[away].peer)
    await asyncio.gather(*(given.execute(Counter.Increment(1)) for _ in range(100)))
    last = await given.execute(Counter.Increment(1))
    backup = asyncio.create_task(groups[away].backup(tmp_path / "backup"))
    world.hub.heal()
    await backup
    assert last_of(tmp_path / "backup") >= last
    await close_all(groups)


async def test_what_was_applied_is_in_it_though_the_store_was_opened_again(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The machine was kept, and its new core is told the commits one after the other."""
    _, _, groups = await formed(world)
    last = await groups[0].execute(Counter.Increment(1))
    learn = online_backup._wait_for_catch_up

    async def told_one(running: RunningGroup) -> None:
        await learn(running)
        assert running.driver.view is not None
        running.driver.view = msgspec.structs.replace(running.driver.view, applicable_index=1)

    monkeypatch.setattr(online_backup, "_wait_for_catch_up", told_one)
    await groups[0].backup(tmp_path / "backup")
    assert last_of(tmp_path / "backup") >= last
    await close_all(groups)


@pytest.mark.slow
@pytest.mark.parametrize("restarted", [False, True])
async def test_who_hears_no_leader_makes_none(
    world: World, tmp_path: Path, restarted: bool
) -> None:
    """What is committed here need not be all; and after a restart it does not know even that."""
    nodes, _, groups = await formed(world)
    await groups[0].execute(Counter.Increment(1))
    world.hub.isolate(nodes[0].peer)
    if restarted:
        groups[0]._running._on_storage_error(StoragePoisoned("planted by the test"))
        await until(lambda: groups[0]._driver.view is None)
        await until(lambda: groups[0]._driver.view is not None)
    with pytest.raises(StorageUnavailable, match="could not learn"):
        await groups[0].backup(tmp_path / "backup")
    assert not (tmp_path / "backup").exists()
    world.hub.heal()
    await close_all(groups)


@pytest.mark.slow
async def test_a_leader_who_has_committed_nothing_makes_none(world: World, tmp_path: Path) -> None:
    """An only voter leads at once after a restart. On a full disk its term's first entry is not written."""
    store = FakeStore()
    group = join(await world.node(), store)
    await group.when().online()
    await group.execute(Counter.Increment(1))
    full = Fault(store, StorageFull, times=10_000)
    group._running._on_storage_error(StoragePoisoned("planted by the test"))
    await full.hit.wait()
    with pytest.raises(StorageUnavailable, match="could not learn"):
        await group.backup(tmp_path / "backup")
    full.left = 0
    await group.backup(tmp_path / "backup")
    await group.close()
