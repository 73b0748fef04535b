"""A volume or a server that hangs is reported, and takes no thread of the application."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from mosaik.storage.backends.sqlite.database import SqliteDatabase
from mosaik.storage.backup import file as backup_file
from mosaik.storage.snapshots import file, stalls
from tests.replica.snapshots.sole_voter import ONE, FlakyStore, Gate, Probe, running


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "name"),
    [
        (SqliteDatabase, "sync"),
        pytest.param(file, "rename_synced", id=f"{file.__name__}-_publish"),
        (backup_file, "_publish"),
    ],
)
async def test_hanging_write_leaves_the_default_executor_free(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, owner: object, name: str
) -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    gate = Gate()
    write = getattr(owner, name)

    def hang(*arguments: Any) -> None:
        gate()
        write(*arguments)

    async def work() -> None:
        async with running(tmp_path) as group:
            await group.execute(ONE)
            await group.snapshot()
            await group.backup(tmp_path / "backup")

    monkeypatch.setattr(owner, name, hang)
    task = asyncio.create_task(work())
    await gate.reached.wait()
    try:
        await asyncio.wait_for(asyncio.to_thread(int), 10)
    finally:
        gate.open()
        await task


@pytest.mark.slow_variants
@pytest.mark.parametrize("hook", ["before_put", "after_put", "in_snapshot"])
async def test_stall_is_a_problem_only_while_the_store_is_the_cause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, hook: str
) -> None:
    monkeypatch.setattr(stalls, "STALL_TIMEOUT", 0.5)
    gate = Gate()
    machine = Probe()
    store = FlakyStore(tmp_path / "snapshots")
    is_store = hook != "in_snapshot"
    async with running(tmp_path, machine, store=store) as group:
        await group.execute(ONE)
        setattr(store if is_store else machine, hook, gate)
        taking = asyncio.ensure_future(group.snapshot())
        await gate.reached.wait()
        await asyncio.sleep(1)
        codes = [each.code for each in (await group.inspect()).problems]
        gate.open()
        await taking
        assert codes == (["snapshot_stalled"] if is_store else [])
        assert not (await group.inspect()).problems
