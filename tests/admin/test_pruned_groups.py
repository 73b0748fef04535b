"""After each offline tool, a pruned node starts, and a new member installs its snapshot."""

import asyncio
import shutil
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from mosaik import Consistency
from mosaik.admin.force_new.apply import apply_plan
from mosaik.admin.force_new.plan import make_plan
from mosaik.admin.rebind import rebind_store
from mosaik.cli import main
from mosaik.machines import Counter
from mosaik.protocol.identity.config import GroupConfig
from mosaik.storage import LogIdentity
from mosaik.testing import read_log
from mosaik.transport.identity import Identity
from tests.replica.snapshots.sole_voter import ONE, VALUE
from tests.support.fakes import KEY, fast
from tests.support.members import AnyGroup, Members, Settings

CONFIG = fast(bootstrap_delay=0.01)
#: With one snapshot and no later entry, the log is empty.
shapes = pytest.mark.parametrize(("keep", "tail"), [(1, 0), (2, 5)], ids=["empty", "tail"])


@pytest.fixture(autouse=True)
def real_networks(members: Members) -> None:
    members.defaults.update(Settings(network={}, consensus=CONFIG, snapshots={"keep": 2}))


async def fill(group: AnyGroup, tail: int) -> int:
    """Prune the log, add ``tail`` entries, and return the count."""
    for _ in range(2):
        await group.execute_many([ONE] * 10)
        await group.snapshot()
    for _ in range(tail):
        await group.execute(ONE)
    return 20 + tail


async def require_serves(
    members: Members, directory: Path, count: int, config: Any = CONFIG
) -> None:
    """Start the node, and have a new member catch up from its snapshot."""
    joiner = directory.with_name("joiner")
    async with asyncio.timeout(30):
        member = await members.start(directory=directory, consensus=config)
        group = member.group
        assert (await group.execute(ONE)).result == count + 1
        late = await members.join(directory=joiner, consensus=config)
        await late.group.when().voter()
        assert await late.group.query(VALUE, Consistency.STRONG) == count + 1
        await late.stop()
        await member.stop()
    served, installed = (read_log("sqlite", data_dir=each).snapshot for each in (directory, joiner))
    assert served is not None
    assert installed is not None
    assert installed.digest == served.digest


@pytest.mark.parametrize(
    ("keep", "tail", "online"),
    [
        (2, 5, True),
        pytest.param(1, 0, True, marks=pytest.mark.slow),
        pytest.param(2, 5, False, marks=pytest.mark.slow),
        pytest.param(1, 0, False, marks=pytest.mark.slow),
    ],
)
async def test_new_cluster_from_backup_serves_snapshot(
    members: Members, tmp_path: Path, keep: int, tail: int, online: bool
) -> None:
    old, new, file = tmp_path / "old", tmp_path / "new", tmp_path / "app.backup"
    member = await members.start(directory=old, snapshots={"keep": keep})
    group = member.group
    count = await fill(group, tail)
    if online:
        await group.backup(file)
    await member.stop()
    if not online:
        assert main(["log", "backup", "sqlite", str(file), "--data-dir", str(old)]) == 0
    shutil.rmtree(old)
    options = ["--data-dir", str(new), "--new-cluster", "--yes"]
    assert main(["log", "restore", str(file), "sqlite", *options]) == 0
    await require_serves(members, new, count)


@pytest.mark.slow
@pytest.mark.parametrize("is_pruned", [False, True])
async def test_new_cluster_from_backup_keeps_reconfigured_settings(
    members: Members, tmp_path: Path, is_pruned: bool
) -> None:
    new, file = tmp_path / "new", tmp_path / "app.backup"
    member = await members.start(directory=tmp_path / "old", snapshots={"keep": 1})
    group = member.group
    settings = await group.reconfigure(query_timeout=7, max_voters=3)
    if is_pruned:
        await fill(group, 0)
    await group.backup(file)
    await member.stop()
    options = ["--data-dir", str(new), "--new-cluster", "--yes"]
    assert main(["log", "restore", str(file), "sqlite", *options]) == 0
    member = await members.start(directory=new)
    group = member.group
    assert group.settings == settings


@pytest.mark.slow
async def test_restored_replica_catches_up_with_its_group(members: Members, tmp_path: Path) -> None:
    new, file = tmp_path / "new", tmp_path / "app.backup"
    member = await members.start(directory=tmp_path / "old")
    group = member.group
    count = await fill(group, 5)
    await group.backup(file)
    assert main(["log", "restore", str(file), "sqlite", "--data-dir", str(new)]) == 0
    count += await fill(group, 5)
    late = await members.join(directory=new)
    async with asyncio.timeout(30):
        await late.group.when().voter()
        assert await late.group.query(VALUE, Consistency.STRONG) == count


@pytest.mark.slow
@shapes
async def test_recovered_cluster_keeps_settings_and_serves_snapshot(
    members: Members, tmp_path: Path, keep: int, tail: int
) -> None:
    survivor = tmp_path / "survivor"
    lost = await members.start()
    member = await members.join(directory=survivor, snapshots={"keep": keep})
    group = member.group
    await group.when().voter()
    settings = await group.reconfigure(query_timeout=7)
    count = await fill(group, tail)
    await member.stop()
    await lost.stop()
    url = f"sqlite://{survivor}/sqlite.db"
    assert apply_plan(make_plan([url]), url)
    member = await members.start(directory=survivor)
    group = member.group
    assert group.settings == settings
    await member.stop()
    await require_serves(members, survivor, count)


@pytest.mark.slow
@shapes
async def test_rebound_group_serves_snapshot(
    members: Members, tmp_path: Path, keep: int, tail: int
) -> None:
    directory, changed = tmp_path / "node", fast(bootstrap_delay=0.01, heartbeat_interval=0.04)
    member = await members.start(directory=directory, snapshots={"keep": keep})
    group = member.group
    count = await fill(group, tail)
    await member.stop()
    config = GroupConfig(KEY, changed, Counter().signature())
    with closing(Identity.in_directory(directory)) as node:
        identity = LogIdentity(
            group=config.group_id, peer=node.peer, key=KEY.fingerprint, components=config.components
        )
        result = rebind_store("sqlite", directory, identity, Counter())
    assert result.old.group != result.new.group
    await require_serves(members, directory, count, changed)
