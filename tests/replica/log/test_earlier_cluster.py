"""A node that has lost its data directory does not bootstrap beside its group's snapshots."""

import asyncio
import shutil
from pathlib import Path

import pytest

from mosaik import GroupTerminated, Network, SnapshotPolicy
from mosaik.machines import Counter
from mosaik.primitives.peer import SecretKey
from mosaik.storage.snapshots.file import FileSnapshotStore
from tests.support.fakes import KEY, fast


async def deploy(root: Path, storage: str, identity: SecretKey | None = None) -> int:
    shutil.rmtree(root / "node", ignore_errors=True)
    (root / "node").mkdir(mode=0o700)
    policy = SnapshotPolicy(url=(root / "volume").as_uri())
    async with Network("test", data_dir=root / "node", identity=identity) as network:
        builder = network.groups().with_key(KEY).with_consensus_config(fast(bootstrap_delay=0))
        stage = builder.with_state_machine(Counter()).with_snapshots(policy)
        async with stage.with_log_storage(storage).join() as group:
            await group.when().online()
            count = (await group.execute(Counter.Increment(1))).result
            await group.snapshot()
            return int(count)


@pytest.mark.slow_variants
@pytest.mark.parametrize("keeps_identity", [False, True])
async def test_bootstrap_is_refused_until_the_snapshots_are_moved(
    tmp_path: Path, keeps_identity: bool
) -> None:
    identity = SecretKey.generate() if keeps_identity else None
    await deploy(tmp_path, "sqlite", identity)
    with pytest.raises(GroupTerminated, match="already holds snapshots of this group"):
        await deploy(tmp_path, "sqlite", identity)
    assert list((tmp_path / "volume").glob("*.snap"))
    (tmp_path / "volume").rename(tmp_path / "old")
    assert await deploy(tmp_path, "sqlite", identity) == 1


@pytest.mark.slow
async def test_volatile_group_bootstraps_beside_snapshots(tmp_path: Path) -> None:
    await deploy(tmp_path, "sqlite")
    assert await deploy(tmp_path, "memory") == 1


@pytest.mark.slow
async def test_bootstrap_waits_for_a_snapshot_store_that_fails_at_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def names(_store: FileSnapshotStore, _prefix: str) -> list[str]:
        asyncio.get_running_loop().call_later(0.5, monkeypatch.undo)
        raise ConnectionRefusedError

    await deploy(tmp_path, "sqlite")
    monkeypatch.setattr(FileSnapshotStore, "names", names)
    with pytest.raises(GroupTerminated, match="already holds snapshots of this group"):
        await deploy(tmp_path, "sqlite")
