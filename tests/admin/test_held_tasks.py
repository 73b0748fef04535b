"""Every new cluster that is made from an earlier state holds its tasks, and no other cluster does."""

import asyncio
from pathlib import Path
from typing import Final

import pytest

from mosaik import Operator
from mosaik.admin.rebind import rebind_store
from mosaik.cli import main
from mosaik.machines.machine.tasks import lifecycle
from mosaik.storage import LogIdentity
from tests.planting import skips
from tests.replica.snapshots.sole_voter import QUICK, force_new_cluster, running
from tests.services.operations.post_office import (
    PASSWORD,
    RUNS,
    STUCK,
    Closed,
    Office,
    Swept,
    reset,
)
from tests.services.operations.task_status import counts, messages, post
from tests.support.fakes import KEY
from tests.support.members import Members
from tests.support.probes import peer_of
from tests.waiting import until

WAYS: Final = ["online", "offline", "snapshot", "memory", "point", "recovery"]


class Renamed(Office, name="renamed"):
    pass


@pytest.fixture(autouse=True)
def _reset() -> None:
    reset()


async def restore(directory: Path, until: int | None = None) -> Path:
    new = directory / "new"
    await Operator.restore(
        directory / "backup", "sqlite", data_dir=new, new_cluster=True, until=until
    )
    return new


async def make_new_cluster(directory: Path, way: str) -> tuple[Path, list[str]]:
    """Return its data directory, and the ids of a task that was running and of one behind that."""
    old, backup = directory / "old", directory / "backup"
    STUCK.add("slow")
    async with running(old, Office(), "memory" if way == "memory" else "sqlite") as group:
        ids = [await post(group, "slow", "q"), await post(group, "good", "q")]
        await until(lambda: RUNS)
        point = group.applied if way == "point" else None
        if way == "point":
            await group.tasks.cancel(id=ids[0])
            await until(lambda: not counts(group).size)
        if way == "snapshot":
            await group.snapshot()
        if way != "offline":
            await group.backup(backup)
    reset()
    if way == "recovery":
        force_new_cluster(old)
        return old, ids
    if way == "offline":
        assert main(["log", "backup", "sqlite", str(backup), f"--data-dir={old}"]) == 0
    return await restore(directory, point), ids


async def check_hold(directory: Path, way: str) -> None:
    new, ids = await make_new_cluster(directory, way)
    async with running(new, Office()) as group:
        ids.append(await post(group, "new", "q"))
        await asyncio.sleep(1)
        assert not RUNS, "a held task ran"
        await group.snapshot()
    async with running(new, machine := Office()) as group:
        await asyncio.sleep(1)
        listed = [(it.id, it.state, it.lost_runs) for it in await group.tasks.list()]
        assert listed == [(id, "held", 0) for id in ids]
        assert [*messages(group)] == ["tasks_held"]
        assert await group.tasks.release()
        await until(lambda: machine.confirmed == ids)
    async with running(new, Office()) as group:
        assert not await group.tasks.release()
    assert ids == RUNS


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
async def test_new_cluster_holds_tasks_across_restarts_until_they_are_released(
    tmp_path: Path, way: str
) -> None:
    await check_hold(tmp_path, way)


@pytest.mark.slow
async def test_check_detects_a_cluster_that_does_not_hold_its_tasks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    skips(lifecycle.hold).plant(monkeypatch)
    with pytest.raises(AssertionError, match="a held task ran"):
        await check_hold(tmp_path, "online")


@pytest.mark.slow
async def test_tasks_are_held_even_if_the_first_code_after_a_restore_lacks_them(
    tmp_path: Path,
) -> None:
    new, _ = await make_new_cluster(tmp_path, "online")
    for machine in (Closed(), Office()):
        async with running(new, machine) as group:
            await asyncio.sleep(1)
            assert counts(group).held
    assert not RUNS


@pytest.mark.slow
async def test_copy_of_a_group_that_never_had_a_task_holds_its_first(tmp_path: Path) -> None:
    async with running(tmp_path / "old", Closed()) as group:
        await group.execute(Closed.confirm("by hand", PASSWORD))
        await group.backup(tmp_path / "backup")
    async with running(await restore(tmp_path), Swept()) as group:
        await group.upgrade()
        await post(group, "good")
        await asyncio.sleep(1)
        assert [(it.state, it.runs) for it in await group.tasks.list()] == [("held", 0)] * 2


async def test_fresh_group_in_memory_is_not_held(members: Members) -> None:
    member = await members.add(network={}, directory=None, consensus=QUICK, snapshots={})
    for _ in range(2):
        async with member.join(machine=Swept, storage="memory") as group:
            await post(group, "good")
            assert not counts(group).held
            await until(lambda: RUNS)
        reset()


@pytest.mark.slow
@pytest.mark.parametrize("tool", ["copy", "rebind"])
async def test_moved_log_is_the_same_cluster_and_is_not_held(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, tool: str
) -> None:
    monkeypatch.chdir(tmp_path)
    STUCK.add("slow")
    async with running(tmp_path / "node", Office()) as group:
        id, peer = await post(group, "slow"), peer_of(group)
    reset()
    machine, storage = (Office(), "lmdb") if tool == "copy" else (Renamed(), "sqlite")
    if tool == "copy":
        assert main(["log", "copy", "sqlite", storage, "--data-dir=node"]) == 0
    else:
        async with running(tmp_path / "model", Renamed(), "memory") as model:
            components = (await model.inspect()).components
            identity = LogIdentity(
                group=model.id, peer=peer, key=KEY.lineage, components=components
            )
        rebind_store("sqlite", tmp_path / "node", identity, Renamed())
    async with running(tmp_path / "node", machine, storage):
        await until(lambda: machine.confirmed == [id])
