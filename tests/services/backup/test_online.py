"""An online backup either holds every acknowledged command or fails."""

import asyncio
from pathlib import Path

import msgspec
import pytest

from mosaik.consensus import Compact
from mosaik.errors import InvalidSnapshot, StorageFull, StoragePoisoned, StorageUnavailable
from mosaik.machines import Counter
from mosaik.replica.lifecycle import RunningGroup
from mosaik.replica.snapshots import inventory
from mosaik.services.backup import online as online_backup
from mosaik.services.backup.online import stream_group
from mosaik.storage.backup.checked import check_backup
from tests.replica.log.store_faults import Fault
from tests.replica.snapshots import sole_voter
from tests.support.members import DISKLESS, AnyGroup, Members
from tests.support.probes import replica_of, snapshots_of, view_of
from tests.waiting import until


def last_of(path: Path) -> int:
    """Return the last index in a backup."""
    return max(entries[-1].index for entries in check_backup(path).readers[0].read_entries())


async def test_backup_on_lagging_node_catches_up_first(members: Members, tmp_path: Path) -> None:
    leader, lagging, _ = await members.form(3, DISKLESS)
    members.world.hub.isolate(lagging.peer)
    await asyncio.gather(*(leader.group.execute(Counter.Increment(1)) for _ in range(100)))
    last = await leader.group.execute(Counter.Increment(1))
    backup = asyncio.create_task(lagging.group.backup(tmp_path / "backup"))
    members.world.hub.heal()
    await backup
    assert last_of(tmp_path / "backup") >= last


async def test_backup_includes_applied_entries_when_core_commit_index_lags(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After the store is reopened, the machine keeps its state while the new core relearns commits."""
    await members.form(3, DISKLESS)
    group = members[0].group
    last = await group.execute(Counter.Increment(1))
    learn = online_backup._wait_for_catch_up

    async def rewind_commit_index(running: RunningGroup) -> None:
        await learn(running)
        assert running.view is not None
        running.port.view = msgspec.structs.replace(running.view, applicable_index=1)

    monkeypatch.setattr(online_backup, "_wait_for_catch_up", rewind_commit_index)
    await group.backup(tmp_path / "backup")
    assert last_of(tmp_path / "backup") >= last


@pytest.mark.slow
@pytest.mark.parametrize("restarted", [False, True])
async def test_backup_fails_without_reachable_leader(
    members: Members, tmp_path: Path, restarted: bool
) -> None:
    """The node's commit index may be stale, and after a restart it has none."""
    await members.form(3, DISKLESS)
    group = members[0].group
    await group.execute(Counter.Increment(1))
    members.world.hub.isolate(members[0].peer)
    if restarted:
        replica_of(group)._on_storage_error(StoragePoisoned("planted by the test"))
        await until(lambda: view_of(group) is None)
        await until(lambda: view_of(group) is not None)
    with pytest.raises(StorageUnavailable, match="did not catch up"):
        await group.backup(tmp_path / "backup")
    assert not (tmp_path / "backup").exists()
    members.world.hub.heal()


@pytest.mark.slow
async def test_backup_fails_on_leader_without_commit_in_its_term(
    members: Members, tmp_path: Path
) -> None:
    """A sole voter leads at once after a restart, but a full disk blocks its term's first entry."""
    member = await members.start(DISKLESS)
    group = member.group
    await group.execute(Counter.Increment(1))
    full = Fault(member.storage, StorageFull, times=10_000)
    replica_of(group)._on_storage_error(StoragePoisoned("planted by the test"))
    await full.hit.wait()
    with pytest.raises(StorageUnavailable, match="did not catch up"):
        await group.backup(tmp_path / "backup")
    full.left = 0
    await group.backup(tmp_path / "backup")


async def advance(group: AnyGroup, snapshots: int) -> None:
    for _ in range(snapshots):
        await group.execute_many([sole_voter.ONE] * 10)
        await group.snapshot()


@pytest.mark.slow
@pytest.mark.parametrize("earlier", [0, 1], ids=["no snapshot", "snapshot"])
async def test_backup_stays_whole_while_group_snapshots(tmp_path: Path, earlier: int) -> None:
    async with sole_voter.running(tmp_path / "node", keep=1) as group:
        await advance(group, earlier)
        last = await group.execute(sole_voter.ONE)
        stream = stream_group(replica_of(group))
        first = await anext(stream)
        await advance(group, 3)
        (tmp_path / "backup").write_bytes(b"".join([first, *[piece async for piece in stream]]))
        (header,) = check_backup(tmp_path / "backup").logs
        assert (header.last_id.index, header.snapshot is not None) == (last, bool(earlier))
        await advance(group, 1)
        assert await sole_voter.pruned_index(group) > last, "the backup has released the log"
        assert len(sole_voter.files(tmp_path / "node")) == 1


@pytest.mark.slow
async def test_backup_starts_at_snapshot_that_is_being_recorded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The prune that comes with that snapshot was decided before the backup could hold it back."""
    async with sole_voter.running(tmp_path / "node", keep=1) as group:
        await advance(group, 1)
        last = await group.execute(sole_voter.ONE)
        held: asyncio.Queue[Compact] = asyncio.Queue()
        with monkeypatch.context() as patch:
            patch.setattr(snapshots_of(group), "_submit", held.put_nowait)
            taking = asyncio.create_task(group.snapshot())
            compact = await held.get()
        stream = stream_group(replica_of(group))
        first = await anext(stream)
        snapshots_of(group)._submit(compact)
        await taking
        (tmp_path / "backup").write_bytes(b"".join([first, *[piece async for piece in stream]]))
        assert check_backup(tmp_path / "backup").logs[0].last_id.index == last


@pytest.mark.slow
async def test_backup_fails_when_it_holds_back_too_much_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inventory, "MIN_HELD_BYTES", 0)
    monkeypatch.setattr(inventory, "_HELD_INTERVALS", 0)
    async with sole_voter.running(tmp_path / "node", keep=1) as group:
        await group.execute(sole_voter.ONE)
        stream = stream_group(replica_of(group))
        await anext(stream)
        await advance(group, 3)
        with pytest.raises(StorageUnavailable, match="pruned before the backup had read it"):
            _ = [piece async for piece in stream]


@pytest.mark.slow
async def test_backup_fails_on_corrupt_snapshot_and_succeeds_after_replacement(
    tmp_path: Path,
) -> None:
    async with sole_voter.running(tmp_path / "node", keep=1) as group:
        await advance(group, 1)
        sole_voter.corrupt(*sole_voter.files(tmp_path / "node"))
        with pytest.raises(InvalidSnapshot):
            await group.backup(tmp_path / "backup")
        assert not [*tmp_path.glob("backup*")]
        await group.snapshot()
        await group.backup(tmp_path / "backup")
        assert check_backup(tmp_path / "backup").logs[0].snapshot is not None
