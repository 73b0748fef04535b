"""A node restores its machine from a valid snapshot, and no caller sees an incomplete state."""

import asyncio
import logging
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from mosaik import ApplyError, ConfigError, Consistency, GroupTerminated
from mosaik.errors import InvalidSnapshot, ResultUnavailable, SnapshotUnavailable
from mosaik.machines import ApplyContext, Counter, Map
from mosaik.primitives.hard_state import SnapshotRef
from mosaik.replica.snapshots import contents
from mosaik.storage.snapshots import archive
from mosaik.storage.snapshots.file import FileSnapshotStore
from tests.replica.snapshots.sole_voter import (
    ONE,
    VALUE,
    Gate,
    Probe,
    corrupt,
    fail,
    files,
    fill,
    pruned_index,
    running,
)
from tests.support.members import AnyGroup
from tests.support.probes import snapshots_of, view_of
from tests.waiting import until


async def cause_of_end(group: AnyGroup) -> BaseException | None:
    with pytest.raises(GroupTerminated) as ended:
        await group.when().online()
    return ended.value.__cause__


@pytest.mark.slow_variants
@pytest.mark.parametrize("padding", [0, 60])
async def test_restart_restores_newest_snapshot_and_replays_the_rest(
    tmp_path: Path, padding: int, caplog: pytest.LogCaptureFixture
) -> None:
    """With padding, the snapshot is too large to be read ahead."""
    caplog.set_level(logging.INFO, "mosaik.groups")
    await fill(tmp_path, 2, Probe(padding=padding))
    async with running(tmp_path, machine := Probe(padding=padding)) as group:
        assert (await group.query(VALUE), machine.applied) == (25, 5)
    assert "restored the snapshot at index" in caplog.text


@pytest.mark.slow
async def test_snapshot_of_restored_replica_keeps_cluster_facts(tmp_path: Path) -> None:
    """The configuration, the bootstrap and the first command are all in pruned entries."""
    seen: list[Any] = []
    for start in range(3):
        async with running(tmp_path, keep=1) as group:
            assert (await group.execute(ONE)).result == start + 1
            assert (await group.snapshot()).index == await pruned_index(group)
            snapshot = snapshots_of(group).require_inventory().valid[-1]
            seen.append(snapshot.metadata)
    assert seen[0].first_command > seen[0].bootstrapped > 0
    assert 0 < seen[0].time_ms <= seen[1].time_ms <= seen[2].time_ms
    assert msgspec.structs.replace(seen[2], time_ms=seen[0].time_ms) == seen[0]


@pytest.mark.parametrize(("snapshots", "spoil"), [(2, corrupt), (2, Path.unlink), (1, corrupt)])
@pytest.mark.slow
async def test_unusable_snapshot_is_replaced_by_older_one_or_whole_log(
    tmp_path: Path, snapshots: int, spoil: Any
) -> None:
    *_, newest = await fill(tmp_path, snapshots)
    spoil(newest)
    machine, restores = Probe(), list[None]()
    machine.in_restore = lambda: restores.append(None)
    async with running(tmp_path, machine) as group:
        assert (await group.query(VALUE), machine.applied) == (snapshots * 10 + 5, 15)
        assert len(restores) == snapshots - 1
        await until(lambda: newest not in files(tmp_path) and len(files(tmp_path)) == snapshots)


@pytest.mark.slow
async def test_start_reads_each_snapshot_once(tmp_path: Path) -> None:
    sizes = {file.name: file.stat().st_size for file in await fill(tmp_path, 2)}
    read = dict.fromkeys(sizes, 0)

    class CountingStore(FileSnapshotStore):
        async def get(self, name: str, offset: int = 0) -> AsyncGenerator[bytes]:
            async for block in super().get(name, offset):
                if offset != sizes[name] - archive._ENDING:  # Each periodic check reads the ending.
                    read[name] += len(block)
                yield block

    async with running(tmp_path, store=CountingStore(tmp_path / "snapshots")) as group:
        await snapshots_of(group).wait_for_scan()
        assert await snapshots_of(group).find_lost() == []
    assert read == sizes


@pytest.mark.slow
@pytest.mark.parametrize("snapshots", [1, 2])
async def test_half_restored_state_is_replaced_before_any_query(
    tmp_path: Path, snapshots: int
) -> None:
    *_, newest = await fill(tmp_path, snapshots, Probe(padding=60))
    newest.write_bytes(newest.read_bytes()[:-1])
    machine = Probe(padding=60)
    machine.in_restore = gate = Gate()
    async with running(tmp_path, machine, online=False) as group:
        await gate.reached.wait()
        weak = group.query(VALUE, Consistency.WEAK)
        gate.open()
        assert await weak == snapshots * 10 + 5
        await group.when().online()
        assert (await group.query(VALUE), machine.applied) == (snapshots * 10 + 5, 15)


@pytest.mark.slow
async def test_snapshot_is_verified_before_durable_machine_sees_any_of_it(tmp_path: Path) -> None:
    class Durable(Probe):
        def last_applied(self) -> None:
            return None

    (file,) = await fill(tmp_path, 1, Durable(padding=60), keep=1)
    file.write_bytes(file.read_bytes()[:-1])
    machine, restores = Durable(padding=60), list[None]()
    machine.in_restore = lambda: restores.append(None)
    async with running(tmp_path, machine, online=False) as group:
        cause = await cause_of_end(group)
    assert isinstance(cause, InvalidSnapshot)
    assert file.name in str(cause)
    assert (restores, files(tmp_path)) == ([], [file])


@pytest.mark.slow
async def test_older_snapshot_without_its_log_is_not_restored(tmp_path: Path) -> None:
    (old,) = await fill(tmp_path, 1, keep=1)
    data = old.read_bytes()
    (new,) = await fill(tmp_path, 1, keep=1)
    old.write_bytes(data)
    new.unlink()
    async with running(tmp_path, online=False) as group:
        assert isinstance(await cause_of_end(group), SnapshotUnavailable)
    assert files(tmp_path) == [old]


@pytest.mark.slow
async def test_changed_snapshot_url_stops_with_remedy_and_can_be_undone(tmp_path: Path) -> None:
    await fill(tmp_path, 2)
    async with running(tmp_path, online=False, url=f"file://{tmp_path}/other") as group:
        assert "If [snapshots] url has changed" in str(await cause_of_end(group))
    async with running(tmp_path) as group:
        assert await group.query(VALUE) == 25


@pytest.mark.slow
async def test_snapshot_in_newer_layout_is_not_restored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(contents, "LAYOUT", contents.LAYOUT + 1)
        await fill(tmp_path, 1, keep=1)
    async with running(tmp_path, online=False) as group:
        assert "upgrade mosaik" in str(await cause_of_end(group))


@pytest.mark.slow
@pytest.mark.parametrize("padding", [0, 150])
async def test_corrupt_snapshot_is_replaced_through_peer_hook(tmp_path: Path, padding: int) -> None:
    """With padding, the machine has restored a part when the fault is found."""
    (file,) = await fill(tmp_path, 1, Probe(padding=padding), keep=1)
    data = file.read_bytes()
    corrupt(file)

    async def blocks() -> AsyncGenerator[bytes]:
        yield data

    async def fetch(recorded: SnapshotRef) -> bool:
        await snapshots_of(group).receive(recorded, blocks())
        return True

    async with running(tmp_path, Probe(padding=padding), online=False) as group:
        snapshots_of(group).restorer.fetch_from_peer = fetch
        await group.when().online()
        assert await group.query(VALUE) == 15
        await until(lambda: [each.read_bytes() for each in files(tmp_path)] == [data])


@pytest.mark.slow
async def test_restore_that_raises_ends_group_and_deletes_nothing(tmp_path: Path) -> None:
    before = await fill(tmp_path, 2)
    machine = Probe()
    machine.in_restore = fail(KeyError("name"))
    async with running(tmp_path, machine, online=False, keep=1) as group:
        cause = await cause_of_end(group)
    assert isinstance(cause, ApplyError)
    assert isinstance(cause.__cause__, KeyError)
    assert files(tmp_path) == before


@pytest.mark.slow
async def test_machine_without_snapshots_stops_on_pruned_log(tmp_path: Path) -> None:
    class NoSnapshots(Counter):
        @property
        def supports_snapshots(self) -> bool:
            return False

    await fill(tmp_path, 2)
    async with running(tmp_path, NoSnapshots(), online=False) as group:
        cause = await cause_of_end(group)
    assert isinstance(cause, ConfigError)
    assert "NoSnapshots does not support snapshots" in str(cause)


@pytest.mark.slow
async def test_queries_and_online_wait_for_restore(tmp_path: Path) -> None:
    await fill(tmp_path, 1)
    machine = Probe()
    machine.in_restore = gate = Gate()
    async with running(tmp_path, machine, online=False) as group:
        await gate.reached.wait()
        weak, strong = group.query(VALUE, Consistency.WEAK), group.query(VALUE)
        online = group.when().online()
        await group.when().is_leader()
        await until(lambda: group.commit_index == group.log_position.index)
        assert (await group.inspect()).restoring
        assert not any((weak.done(), strong.done(), online.done(), machine.applied))
        gate.open()
        assert (await weak, await strong, await online) == (15, 15, True)


@pytest.mark.parametrize("padding", [0, 60])
@pytest.mark.slow
async def test_close_waits_for_thread_that_runs_restore(tmp_path: Path, padding: int) -> None:
    await fill(tmp_path, 1, Probe(padding=padding))
    machine = Probe(padding=padding)
    machine.in_restore = gate = Gate()
    async with running(tmp_path, machine, online=False) as group:
        await gate.reached.wait()
        closing = asyncio.create_task(group.close())
        await until(lambda: view_of(group) is None)
        assert not (await asyncio.wait([closing], timeout=0.05))[0]
        gate.open()
        await closing


class Point(msgspec.Struct):
    x: int
    path: tuple[int, ...]


@pytest.mark.slow
async def test_retry_after_restore_returns_cached_result_with_its_type(tmp_path: Path) -> None:
    first, second = (Map.Insert("a", Point(n, (n,))) for n in (1, 2))
    async with running(tmp_path, Map(str, Point), keep=1) as group:
        await group.execute(first)
        applied = await group.execute(second, idempotency_key="a")
        await group.snapshot()
    async with running(tmp_path, Map(str, Point)) as group:
        retried = await group.execute(second, idempotency_key="a")
        assert (retried, retried.result) == (applied, Point(1, (1,)))


@pytest.mark.slow
async def test_retry_after_restore_is_not_applied_again_if_result_cannot_be_encoded(
    tmp_path: Path,
) -> None:
    class Opaque(Probe):
        @property
        def supports_snapshots(self) -> bool:
            return True

        def apply(self, command: Any, context: ApplyContext) -> Any:
            return ValueError(super().apply(command, context))

    async with running(tmp_path, Opaque(), keep=1) as group:
        applied = await group.execute(ONE, idempotency_key="a")
        await group.snapshot()
    async with running(tmp_path, Opaque()) as group:
        with pytest.raises(ResultUnavailable) as raised:
            await group.execute(ONE, idempotency_key="a")
        assert (raised.value.index, await group.query(VALUE)) == (applied, 1)
