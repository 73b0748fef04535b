"""A node takes snapshots, prunes its log only behind them, and deletes the files that it does not need."""

import asyncio
import logging
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from mosaik import ConfigError, GroupTerminated, SnapshotPolicy
from mosaik.config import Config
from mosaik.errors import SnapshotUnavailable, StorageFull, StoragePoisoned, StorageUnavailable
from mosaik.groups import SnapshotReport
from mosaik.machines import ApplyContext, Counter
from mosaik.primitives.hard_state import WriteBatch
from mosaik.replica.snapshots import manager
from mosaik.storage import open_storage
from mosaik.storage.framework.store import EngineStore
from mosaik.storage.snapshots.file import FileSnapshotStore
from tests.replica.snapshots.sole_voter import (
    ALONE,
    ONE,
    QUICK,
    VALUE,
    FlakyStore,
    Gate,
    Probe,
    fail,
    files,
    fill,
    pruned_index,
    running,
)
from tests.support.members import Members
from tests.support.probes import snapshots_of, view_of
from tests.waiting import until


class NoSnapshots(Counter):
    def apply(self, command: Any, context: ApplyContext) -> int:
        return super().apply(command, context)


@pytest.mark.slow
async def test_log_is_pruned_up_to_oldest_kept_snapshot(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "mosaik.groups")
    async with running(tmp_path) as group:
        taken, pruned = list[SnapshotReport](), list[int]()
        for _ in range(3):
            await group.execute_many([ONE] * 10)
            taken.append(await group.snapshot())
            pruned.append(await pruned_index(group))
        assert pruned == [0, taken[0].index, taken[1].index]
        assert [file.name for file in files(tmp_path)] == [each.name for each in taken[1:]]
        assert taken[2].index == group.applied
        assert await group.snapshot() == taken[2] == (await group.inspect()).snapshot
    assert f"took a snapshot at index {taken[2].index}" in caplog.text


@pytest.mark.parametrize("limit", [{"entries": 20}, {"size": 1000}])
async def test_snapshot_is_taken_when_configured_limit_is_reached(
    members: Members, limit: dict[str, int]
) -> None:
    member = await members.add(directory=None, consensus=QUICK)
    arguments = {f"snapshots.{name}": str(value) for name, value in {**limit, "keep": 1}.items()}
    member.node.snapshots = Config.load(environ={}, arguments=arguments).snapshots.settings()
    group = await member.start(storage=None)
    await group.execute(ONE)
    assert not snapshots_of(group)._is_due()
    await group.execute_many([ONE] * 40)
    await until(lambda: (view := view_of(group)) is not None and view.pruned_index > 0)
    snapshot = (await group.inspect()).snapshot
    assert snapshot is not None
    assert snapshot.url == "memory"


@pytest.mark.parametrize(("padding", "enabled"), [(1, True), (0, False)])
@pytest.mark.slow
async def test_no_snapshot_is_due_if_state_outweighs_log_or_policy_is_disabled(
    tmp_path: Path, padding: int, enabled: bool
) -> None:
    async with running(tmp_path, Probe(padding=padding), entries=10, enabled=enabled) as group:
        first = await group.snapshot()
        for _ in range(5):
            await group.execute_many([ONE] * 10)
        assert not snapshots_of(group)._is_due()
        assert (await group.inspect()).snapshot == first


@pytest.mark.slow
async def test_snapshot_holds_state_at_its_index_while_commands_continue(tmp_path: Path) -> None:
    machine = Probe()
    machine.in_snapshot = gate = Gate()
    async with running(tmp_path, machine, keep=1) as group:
        index = await group.execute(ONE)
        taking = asyncio.create_task(group.snapshot())
        await gate.reached.wait()
        await group.execute_many([ONE] * 5)
        assert await pruned_index(group) == 0
        gate.open()
        assert (await taking).index == index == await pruned_index(group)
    async with running(tmp_path, machine := Probe()) as group:
        assert (await group.query(VALUE), machine.applied) == (6, 5)


@pytest.mark.slow
@pytest.mark.parametrize("culprit", ["machine", "disk"])
async def test_failed_snapshot_prunes_nothing_and_is_retried(
    tmp_path: Path, culprit: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(manager, "_MIN_BACKOFF", 0.01)
    machine, store = Probe(), FlakyStore(tmp_path / "snapshots")
    if culprit == "machine":
        machine.in_snapshot = fail(ValueError("it is broken"))
    else:
        store.before_put = fail(StorageFull("it is broken"))
    async with running(tmp_path, machine, entries=10, keep=1, store=store) as group:
        await group.execute_many([ONE] * 10)
        await until(lambda: "it is broken; retrying in 0.02 s" in caplog.text)
        with pytest.raises(SnapshotUnavailable if culprit == "machine" else StorageFull):
            await group.snapshot()
        assert await pruned_index(group) == 0
        machine.in_snapshot = store.before_put = lambda: None
        await until(lambda: (view := view_of(group)) is not None and view.pruned_index > 0)


@pytest.mark.slow
async def test_leftovers_are_deleted_although_every_snapshot_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They may be what fills the disk."""
    monkeypatch.setattr(manager, "_MIN_BACKOFF", 0.01)
    (file,) = await fill(tmp_path, 1)
    machine = Probe()
    machine.in_snapshot = gate = Gate()
    async with running(tmp_path, machine, entries=50) as group:
        await group.execute_many([ONE] * 50)
        await gate.reached.wait()
        file.with_name(f"{file.name}~partial-0").touch()
        inventory = snapshots_of(group).require_inventory()
        inventory.has_garbage = True
        monkeypatch.setattr(inventory, "add_pending", Mock(side_effect=OSError("planted")))
        gate.open()
        await until(lambda: files(tmp_path) == [file])


@pytest.mark.slow
async def test_group_closed_before_recording_leaves_file_that_next_start_deletes(
    tmp_path: Path,
) -> None:
    (recorded,) = await fill(tmp_path, 1, keep=1)
    store = FlakyStore(tmp_path / "snapshots")
    store.after_put = gate = Gate()
    async with running(tmp_path, keep=1, store=store) as group:
        taking = asyncio.create_task(group.snapshot())
        await gate.reached.wait()
    gate.open()
    with pytest.raises(GroupTerminated):
        await taking
    recorded.with_name(f"{recorded.name}~partial-0").write_bytes(b"torn")
    assert len(files(tmp_path)) == 3
    async with running(tmp_path) as group:
        assert await group.query(VALUE) == 15
        await until(lambda: files(tmp_path) == [recorded])


@pytest.mark.slow
async def test_close_waits_for_thread_that_runs_snapshot(tmp_path: Path) -> None:
    machine = Probe()
    machine.in_snapshot = gate = Gate()
    async with running(tmp_path, machine) as group:
        taking = asyncio.create_task(group.snapshot())
        await gate.reached.wait()
        closing = asyncio.create_task(group.close())
        with pytest.raises(GroupTerminated):
            await taking
        assert not (await asyncio.wait([closing], timeout=0.05))[0]
        gate.open()
        await closing
    assert files(tmp_path) == []


@pytest.mark.parametrize("is_written", [False, True])
@pytest.mark.slow
async def test_failed_write_of_record_keeps_snapshot_that_log_names(
    tmp_path: Path, is_written: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    (old,) = await fill(tmp_path, 1, keep=1)
    original, failures = EngineStore.commit, [StoragePoisoned("the sync failed")]

    def commit(store: EngineStore, batches: list[tuple[Any, WriteBatch[Any]]]) -> None:
        fails = bool(failures) and any(batch.snapshot for _, batch in batches)
        if is_written or not fails:
            original(store, batches)
        if fails:
            raise failures.pop()

    monkeypatch.setattr(EngineStore, "commit", commit)
    async with running(tmp_path, machine := Probe(), keep=1) as group:
        with pytest.raises(StorageUnavailable, match="try again"):
            await group.snapshot()
        await group.when().online()
        await until(lambda: len(files(tmp_path)) == 1)
        assert (files(tmp_path) != [old]) == is_written
        assert (await group.query(VALUE), machine.applied) == (15, 5)
    async with running(tmp_path) as group:
        assert await group.query(VALUE) == 15


@pytest.mark.slow
async def test_pinned_snapshot_holds_back_pruning_and_deletion(tmp_path: Path) -> None:
    async with running(tmp_path, keep=1) as group:
        first = await group.snapshot()
        inventory = snapshots_of(group).require_inventory()
        with inventory.pin(inventory.valid[-1]):
            await group.execute(ONE)
            second = await group.snapshot()
            assert (await pruned_index(group), len(files(tmp_path))) == (first.index, 2)
        await until(lambda: inventory.pruned_index == second.index and len(files(tmp_path)) == 1)


@pytest.mark.slow
async def test_leave_deletes_snapshots(tmp_path: Path) -> None:
    assert await fill(tmp_path, 2)
    async with running(tmp_path) as group:
        await group.leave(end_cluster=True)
    assert files(tmp_path) == []


@pytest.mark.slow
@pytest.mark.parametrize("leaves", [False, True])
async def test_log_deletes_its_own_snapshots_but_never_those_of_another_cluster(
    members: Members, tmp_path: Path, leaves: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """The empty log may be a mistake in the configuration. The other log still needs its snapshots."""
    others = await fill(tmp_path, 2)
    member = await members.add(ALONE, directory=tmp_path)
    node: Any = member.network.groups()._node
    node.data_dir = None  # The data directory would refuse another store.
    shared = FileSnapshotStore(tmp_path / "snapshots")
    group = await member.start(machine=Probe, storage="memory", snapshots={"store": shared})
    await group.execute(ONE)
    await snapshots_of(group).wait_idle()
    assert files(tmp_path) == others
    own = await group.snapshot()
    assert {*files(tmp_path)} == {*others, tmp_path / "snapshots" / own.name}
    if leaves:
        await group.leave(end_cluster=True)
    await member.stop()
    assert files(tmp_path) == others
    assert caplog.text.count(f"{others[0].name} belongs to another cluster") == 1


async def test_memory_store_of_application_keeps_snapshots_across_joins(members: Members) -> None:
    member = await members.add(directory=None, consensus=QUICK)
    store = open_storage("memory://", peer=member.peer)
    for start in range(2):
        async with member.join(storage=store, snapshots={"keep": 1}) as group:
            await group.when().online()
            assert (await group.execute(ONE)).result == start + 1
            await group.snapshot()
    store.close()


async def test_durable_log_refuses_volatile_snapshot_store(tmp_path: Path) -> None:
    async with running(tmp_path, online=False, url="memory") as group:
        with pytest.raises(GroupTerminated, match="choose a durable snapshot store"):
            await group.when().online()


@pytest.mark.parametrize("reason", ["has no snapshot store", "does not support snapshots"])
async def test_node_that_cannot_take_snapshots_warns_once(
    members: Members, tmp_path: Path, reason: str, caplog: pytest.LogCaptureFixture
) -> None:
    member = await members.add(directory=None, consensus=QUICK)
    member.node.snapshots = {"entries": 10}
    machine: Counter = NoSnapshots()
    storage = "memory"
    if "store" in reason:
        machine, storage = Counter(), f"sqlite:///{tmp_path}/log.db"
    async with member.join(machine=machine, storage=storage) as group:
        await group.when().online()
        for _ in range(3):
            await group.execute_many([ONE] * 10)
        with pytest.raises(ConfigError, match=reason):
            await group.snapshot()
        assert await pruned_index(group) == 0
    assert caplog.text.count(reason) == 1


@pytest.mark.parametrize(
    "settings",
    [
        {"entries": 0},
        {"size": "1 MiB"},
        {"keep": 101},
        {"rate": True},
        {"enabled": "no"},
        {"url": Path("/snapshots")},
        {"store": FlakyStore},
        {"url": "file", "store": FlakyStore(Path("/snapshots"))},
    ],
)
def test_policy_refuses_invalid_setting(settings: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match=next(iter(settings))):
        SnapshotPolicy(**settings)


@pytest.mark.slow
@pytest.mark.parametrize("ratio", [1, 3])
async def test_snapshot_is_due_when_log_reaches_ratio_times_the_last_one(
    tmp_path: Path, ratio: int
) -> None:
    async with running(tmp_path, Probe(padding=1), entries=10, log_ratio=ratio) as group:
        await group.snapshot()
        manager, sizes = snapshots_of(group), [0]
        while manager.bytes_since_snapshot >= sizes[-1] and len(sizes) < 100:
            sizes.append(manager.bytes_since_snapshot)
            await group.execute_many([ONE] * 100)
            await manager.wait_idle()
        assert abs(sizes[-1] - ratio * 100_000) < 20_000
