"""Operating real nodes: inspect, backup, restore and leave on shutdown."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from mosaik.machines import Map
from mosaik.testing import Cluster, ClusterNode
from tests.processes.support.operating import mosaik
from tests.processes.support.timing import FAST


async def inspect(node: ClusterNode) -> Any:
    return await mosaik("member", "inspect", node.address, "--config", str(node._config_file))


async def keep_writing(node: ClusterNode, written: list[int]) -> None:
    while True:
        index, _ = await node.execute(Map.Insert(f"later-{len(written)}", "x"))
        written.append(index)


@pytest.mark.slow
async def test_running_node_can_be_inspected_backed_up_and_restored(tmp_path: Path) -> None:
    async with Cluster(tmp_path, nodes=1, storage="sqlite", consensus=FAST) as cluster:
        (node,) = cluster.nodes
        await cluster.leader()
        last = 0
        for number in range(20):
            last, _ = await node.execute(Map.Insert(f"key-{number}", "red"))
        data_dir = str(node.data_dir)
        report = await inspect(node)
        assert (report["peer"], report["role"]) == (str(node.peer), "leader")
        assert report["commit_index"] >= last
        assert "only one process can open a store" in await mosaik(
            "log", "inspect", "sqlite", "--data-dir", data_dir, status=1
        )

        file, written = tmp_path / "the.backup", list[int]()
        writing = asyncio.create_task(keep_writing(node, written))
        backup = await mosaik("backup", str(file), "--config", str(node._config_file))
        assert backup.pop("points")
        assert backup == {"file": str(file), "bytes": file.stat().st_size}
        writing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await writing
        assert written, "the node kept serving during the backup"
        await node.stop()

        # The only voter loses its disk permanently.
        (node.data_dir / "sqlite.db").unlink()
        (node.data_dir / "sqlite.db.watermark").unlink()
        restore = ["log", "restore", str(file), "sqlite", "--data-dir", data_dir]
        (restored,) = (await mosaik(*restore, "--new-cluster", "--yes"))["logs"]
        assert restored["entries"] > last
        await node.start()
        await node.wait_for_event("online")
        items = await node.query(Map.Items())
        assert {f"key-{number}" for number in range(20)} <= items.keys()
        index, _ = await node.execute(Map.Insert("after", "all"))
        assert index > restored["entries"]


@pytest.mark.slow
async def test_node_leaves_on_shutdown_unless_it_is_the_last_voter(tmp_path: Path) -> None:
    async with Cluster(tmp_path, nodes=2, storage="sqlite", consensus=FAST) as cluster:
        for node in cluster.nodes:
            node.settings["group"]["leave_on_shutdown"] = True
            await node.restart()
        await cluster.wait_online()
        first = await cluster.leader()
        (last,) = [node for node in cluster.nodes if node is not first]
        await first.execute(Map.Insert("key", "red"))
        await first.stop()
        assert "left" in [event["event"] for event in first.process.events]
        report = await inspect(last)
        assert [member["peer"] for member in report["members"]] == [str(last.peer)]
        await last.stop()
        assert "left" not in [event["event"] for event in last.process.events]
        await last.start()
        await last.wait_for_event("online")
        assert await last.query(Map.Get("key")) == "red"


@pytest.mark.slow
async def test_backup_of_a_volatile_group_restored_as_a_new_cluster_is_durable(
    tmp_path: Path,
) -> None:
    async with Cluster(tmp_path, nodes=1, storage="memory", consensus=FAST) as cluster:
        node = await cluster.leader()
        await node.execute(Map.Insert("key", "red"))
        data_dir, file = ("--data-dir", str(node.data_dir)), str(tmp_path / "the.backup")
        assert (await inspect(node))["kind"] == "volatile"
        await mosaik("backup", file, "--config", str(node._config_file))
        await node.stop()
        await mosaik("log", "restore", file, "sqlite", *data_dir, "--new-cluster", "--yes")
        node.settings["storage"]["url"] = "sqlite"
        await node.start()
        await node.wait_for_event("online")
        assert await node.query(Map.Get("key")) == "red"
        assert (await inspect(node))["kind"] == "durable"
