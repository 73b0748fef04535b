"""Two of three disks are lost. The survivor forces a new cluster, which rejects a returning old voter."""

import asyncio
import shutil
from pathlib import Path

import pytest

from mosaik.admin.force_new.apply import apply_plan
from mosaik.admin.force_new.plan import make_plan
from mosaik.cli import main
from mosaik.machines import Map
from mosaik.storage import list_backends
from mosaik.testing import Cluster, ProcessEnded, RequestFailed
from tests.waiting import until

FAST = {
    "bootstrap_delay": 0.3,
    "heartbeat_interval": 0.1,
    "election_timeout": 1.0,
    "election_timeout_jitter": 0.2,
}


@pytest.mark.slow
async def test_forced_new_cluster_admits_reset_nodes_and_rejects_old_voter(tmp_path: Path) -> None:
    row = next(each for each in list_backends() if each.scheme == "sqlite")
    if not row.importable:
        pytest.skip(row.problem)
    cluster = Cluster(tmp_path / "cluster", storage="sqlite", consensus=FAST)
    survivor, second, third = cluster.nodes
    async with cluster:
        await cluster.wait_online()
        last = 0
        for number in range(20):
            last, _ = await survivor.execute(Map.Insert(f"key-{number}", str(number)))
        for node in cluster.nodes:
            await node.wait_applied(last)
        await cluster.kill()
    old_disk = tmp_path / "old_disk"
    no_socket = shutil.ignore_patterns("*.sock")
    shutil.copytree(third.data_dir, old_disk, ignore=no_socket)  # restored below
    for node in (second, third):
        for file in node.data_dir.glob("sqlite.db*"):
            file.unlink()
        assert main(["log", "reset", "--data-dir", str(node.data_dir), "--yes"]) == 0

    url = f"sqlite://{survivor.data_dir}/sqlite.db"
    plan = await asyncio.to_thread(make_plan, [url])
    assert len(plan.lost_voters) == 2
    assert await asyncio.to_thread(apply_plan, plan, url)

    async with cluster:  # the other two nodes have empty stores
        leader = await cluster.leader()
        assert leader is survivor
        assert await survivor.query(Map.Get("key-19")) == "19"
        last, _ = await survivor.execute(Map.Insert("after", "all"))
        for node in (second, third):
            await node.wait_applied(last)
            assert await node.query(Map.Get("key-7")) == "7"

        # A voter of the old cluster returns with its old disk.
        await third.kill()
        shutil.rmtree(third.data_dir)
        shutil.copytree(old_disk, third.data_dir)
        await third.start()
        last, _ = await survivor.execute(Map.Insert("still", "there"))
        with pytest.raises((RequestFailed, ProcessEnded)):
            await third.execute(Map.Insert("from", "the past"), timeout=4.0)
        assert await survivor.query(Map.Get("from")) is None
        await wait_for_log_line(
            cluster.directory / f"{third.name}.log", "`mosaik recover` discarded this replica"
        )


async def wait_for_log_line(log: Path, text: str) -> None:
    """Wait until a node's log contains this text. There is no event for it."""
    await until(lambda: text in log.read_text(), 20)
