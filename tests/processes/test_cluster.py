"""Node processes that are killed, paused and restarted."""

import asyncio
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from mosaik.machines import Map
from mosaik.testing import Cluster, ProcessEnded, RequestFailed, read_log
from tests.processes.support.timing import FAST

pytestmark = pytest.mark.slow


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    async with Cluster(tmp_path, nodes=3, storage="sqlite", consensus=FAST) as cluster:
        yield cluster


async def test_commands_are_visible_on_every_node(cluster: Cluster) -> None:
    await cluster.wait_online()
    for number, node in enumerate(cluster.nodes):
        await node.execute(Map.Insert(f"key-{number}", node.name))
    expected = {f"key-{number}": node.name for number, node in enumerate(cluster.nodes)}
    for node in cluster.nodes:
        assert await node.query(Map.Items()) == expected


async def test_killed_leader_is_replaced_and_catches_up(cluster: Cluster) -> None:
    leader = await cluster.leader()
    index, _ = await leader.execute(Map.Insert("colour", "red"))
    await leader.kill()
    successor = await cluster.leader()
    assert successor is not leader
    assert await successor.query(Map.Get("colour")) == "red"
    await leader.start()
    await leader.wait_for_event("online")
    assert await leader.query(Map.Get("colour")) == "red"
    assert (await leader.status())["applied"] >= index


async def test_paused_leader_is_replaced_and_follows_after_resuming(cluster: Cluster) -> None:
    leader = await cluster.leader()
    await leader.execute(Map.Insert("colour", "red"))
    others = [node for node in cluster.nodes if node is not leader]
    leader.pause()
    successor = await cluster.leader(among=others)
    await successor.execute(Map.Insert("colour", "blue"))
    leader.resume()
    assert await leader.query(Map.Get("colour")) == "blue"


async def test_logs_are_equal_after_killing_all_nodes(cluster: Cluster) -> None:
    leader = await cluster.leader()
    for number in range(20):
        await leader.execute(Map.Insert(f"key-{number}", "x"))
    await cluster.kill()
    await cluster.start()
    await cluster.wait_online()
    for node in cluster.nodes:
        assert len(await node.query(Map.Items())) == 20
    await cluster.kill()
    command = Map(str, str).command_type
    logs = [
        read_log("sqlite", data_dir=node.data_dir, command_type=command) for node in cluster.nodes
    ]
    assert logs[0] == logs[1] == logs[2]
    keys = [entry.command.key for entry in logs[0] if entry.kind.name == "COMMAND"]
    assert keys == [f"key-{number}" for number in range(20)]


async def test_graceful_stop_exits_with_status_zero(cluster: Cluster) -> None:
    await cluster.wait_online()
    assert [await node.process.stop() for node in cluster.nodes] == [0, 0, 0]


async def test_node_reports_port_in_use(tmp_path: Path) -> None:
    async with Cluster(tmp_path / "one", nodes=1, consensus=FAST) as first:
        second = Cluster(tmp_path / "two", nodes=1, consensus=FAST)
        second.nodes[0].settings["network"]["listen"] = first.nodes[0].address
        second.nodes[0].settings["network"]["predecessor_timeout"] = 0
        with pytest.raises(ProcessEnded, match=r"NetworkError|in use"):
            await second.start()


async def test_node_reports_data_directory_in_use(tmp_path: Path) -> None:
    async with Cluster(tmp_path, nodes=1, consensus=FAST):
        second = Cluster(tmp_path, nodes=1, consensus=FAST)
        second.nodes[0].settings["network"]["predecessor_timeout"] = 0
        with pytest.raises(ProcessEnded, match="is in use by process"):
            await second.start()


async def test_nodes_exit_when_parent_process_is_killed(tmp_path: Path) -> None:
    program = (
        "import asyncio, sys\n"
        "from mosaik.testing import Cluster\n"
        "async def main():\n"
        f"    async with Cluster({str(tmp_path)!r}, nodes=1) as cluster:\n"
        "        print(cluster.nodes[0].address, flush=True)\n"
        "        cluster.nodes[0].pause()\n"
        "        await asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)\n"
        "asyncio.run(main())\n"
    )
    parent = subprocess.Popen(
        [sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    assert parent.stdin is not None
    assert parent.stdout is not None
    with parent.stdin, parent.stdout:
        host, _, port = (await asyncio.to_thread(parent.stdout.readline)).strip().rpartition(":")
        # The node is paused, but the kernel accepts the connection and closes it when the process
        # exits.
        reader, writer = await asyncio.open_connection(host, int(port))
        with closing(writer):
            parent.send_signal(signal.SIGKILL)
            parent.wait()
            async with asyncio.timeout(10):
                with suppress(ConnectionResetError):
                    assert await reader.read() == b""


async def test_node_reports_parameter_that_differs_from_its_log(tmp_path: Path) -> None:
    async with Cluster(tmp_path, nodes=1, storage="sqlite", consensus=FAST) as cluster:
        await cluster.wait_online()
        await cluster.nodes[0].execute(Map.Insert("colour", "red"))
        await cluster.stop()
    changed = Cluster(
        tmp_path, nodes=1, storage="sqlite", consensus={**FAST, "election_timeout": 0.7}
    )
    try:
        await changed.start()
        with pytest.raises(ProcessEnded, match=r"election_timeout.*1\.0.*0\.7"):
            await changed.nodes[0].wait_for_event("online")
        assert changed.nodes[0].process.exit_status == 1
    finally:
        await changed.kill()
    async with Cluster(tmp_path, nodes=1, storage="sqlite", consensus=FAST) as cluster:
        await cluster.wait_online()
        assert await cluster.nodes[0].query(Map.Get("colour")) == "red"


async def test_cluster_works_with_more_nodes_than_default_voter_limit(tmp_path: Path) -> None:
    async with Cluster(tmp_path, nodes=6, storage="memory", consensus=FAST) as cluster:
        leader = await cluster.leader()
        await leader.execute(Map.Insert("colour", "red"))


class StrictMap(Map[str, str]):
    """Raises KeyError for a missing key."""

    def query(self, query: Any) -> Any:
        return self._items[query.key]


def strict_map() -> StrictMap:
    return StrictMap(str, str)


async def test_query_exception_fails_only_that_query(tmp_path: Path) -> None:
    machine = f"{__name__}:strict_map"
    async with Cluster(tmp_path, nodes=1, machine=machine, consensus=FAST) as cluster:
        (node,) = cluster.nodes
        await node.wait_for_event("online")
        with pytest.raises(RequestFailed, match="KeyError"):
            await node.query(Map.Get("missing key"))
        await node.execute(Map.Insert("colour", "red"))
        assert await node.query(Map.Get("colour")) == "red"


async def test_invalid_stdin_request_does_not_stop_node(tmp_path: Path) -> None:
    async with Cluster(tmp_path, nodes=1, storage="memory", consensus=FAST) as cluster:
        await cluster.wait_online()
        (node,) = cluster.nodes
        child = node.process._child
        assert child is not None
        assert child.stdin is not None
        child.stdin.write(b"what?\n" + b"[" * 5000 + b'\n{"id": 1}\n')
        await node.execute(Map.Insert("colour", "red"))
        assert await node.query(Map.Get("colour")) == "red"
