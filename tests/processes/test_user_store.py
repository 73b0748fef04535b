"""Three node processes on the example user-defined store, selected in their configuration files."""

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest

from mosaik.errors import MosaikError
from mosaik.machines import Counter
from mosaik.testing import Cluster, ClusterNode, Recorder, assert_nothing_lost
from tests.storage.backends.example_plugin import ROOT

#: Commands that are acknowledged before the nodes are killed, with more in flight.
COMMANDS = 40


@pytest.mark.slow
async def test_acknowledged_commands_survive_sigkill_of_all_nodes(tmp_path: Path) -> None:
    cluster = Cluster(
        tmp_path,
        storage=f"python://{tmp_path}/{{node}}.db?class=examples.journal:Journal",
        machine="mosaik.machines:Counter",
        path=[ROOT],
        consensus={"heartbeat_interval": 0.1, "election_timeout": 1.0, "bootstrap_delay": 0.2},
    )
    recorder, enough = Recorder(), asyncio.Event()
    results: list[int] = []

    async def write(node: ClusterNode) -> None:
        while node.is_running:
            with suppress(MosaikError):
                results.append(await recorder.execute(node, Counter.Increment(1)))
            if len(recorder.acknowledged) >= COMMANDS:
                enough.set()
            await asyncio.sleep(0)

    async with cluster:
        await cluster.wait_online()
        async with asyncio.TaskGroup() as writers:
            for node in cluster.nodes:
                writers.create_task(write(node))
            await enough.wait()
            await cluster.kill()
        await cluster.start()
        await cluster.wait_online()
        assert len(set(results)) == len(results) >= COMMANDS
        for node in cluster.nodes:
            await node.wait_applied(max(each.index for each in recorder.acknowledged))
            assert await node.query(Counter.Value()) >= max(results)
        await cluster.kill()
        assert_nothing_lost(recorder.acknowledged, await cluster.read_logs(Counter().command_type))
