"""A node that has lost its data directory does not bootstrap beside its group's snapshots."""

import asyncio
import shutil
from pathlib import Path

import pytest

from mosaik import GroupTerminated
from mosaik.machines import Counter
from mosaik.primitives.peer import SecretKey
from mosaik.storage.snapshots.file import FileSnapshotStore
from tests.support.fakes import fast
from tests.support.members import Members


@pytest.fixture
def members(members: Members, tmp_path: Path) -> Members:
    members.defaults["snapshots"] = {"url": (tmp_path / "volume").as_uri()}
    members.defaults["consensus"] = fast(bootstrap_delay=0)
    members.defaults["directory"] = tmp_path / "node"
    return members


async def deploy(members: Members, storage: str, identity: SecretKey | None = None) -> int:
    """Count and take a snapshot on a new node, which then loses its data directory."""
    member = await members.add(network={"identity": identity}, storage=storage)
    try:
        group = await member.start()
        count = (await group.execute(Counter.Increment(1))).result
        await group.snapshot()
        return int(count)
    finally:
        await member.stop()
        shutil.rmtree(member.directory)


@pytest.mark.slow_variants
@pytest.mark.parametrize("keeps_identity", [False, True])
async def test_bootstrap_is_refused_until_the_snapshots_are_moved(
    members: Members, tmp_path: Path, keeps_identity: bool
) -> None:
    identity = SecretKey.generate() if keeps_identity else None
    await deploy(members, "sqlite", identity)
    with pytest.raises(GroupTerminated, match="already holds snapshots of this group"):
        await deploy(members, "sqlite", identity)
    assert list((tmp_path / "volume").glob("*.snap"))
    (tmp_path / "volume").rename(tmp_path / "old")
    assert await deploy(members, "sqlite", identity) == 1


@pytest.mark.slow
async def test_volatile_group_bootstraps_beside_snapshots(members: Members) -> None:
    await deploy(members, "sqlite")
    assert await deploy(members, "memory") == 1


@pytest.mark.slow
async def test_bootstrap_waits_for_a_snapshot_store_that_fails_at_first(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def names(_store: FileSnapshotStore, _prefix: str) -> list[str]:
        asyncio.get_running_loop().call_later(0.5, monkeypatch.undo)
        raise ConnectionRefusedError

    await deploy(members, "sqlite")
    monkeypatch.setattr(FileSnapshotStore, "names", names)
    with pytest.raises(GroupTerminated, match="already holds snapshots of this group"):
        await deploy(members, "sqlite")
