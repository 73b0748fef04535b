import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from mosaik.machines import Counter
from mosaik.testing import (
    Cluster,
    DatabaseServer,
    Recorder,
    assert_nothing_lost,
    assert_replicas_agree,
    postgres_server,
)

URL = "pg://postgres:{password}@{host}:{port}/postgres?name={node}"


@pytest.fixture
def server() -> Iterator[DatabaseServer]:
    with postgres_server() as server:
        yield server


async def test_commands_survive_a_killed_database(server: DatabaseServer, tmp_path: Path) -> None:
    cluster = Cluster(
        tmp_path, storage=server.url(URL), machine="mosaik.machines:Counter", start_timeout=120
    )
    recorder = Recorder()

    async def crash_database() -> None:  # The nodes reconnect, and the client retries.
        await asyncio.to_thread(server.kill)
        await asyncio.to_thread(server.start)

    async def crash_everything() -> None:  # Only the database's files hold the commands.
        await asyncio.to_thread(server.kill)
        await cluster.kill()
        await asyncio.to_thread(server.start)
        logs = await cluster.read_logs(Counter().command_type)
        longest = max(logs, key=lambda name: len(logs[name]))  # The others may lag.
        assert_nothing_lost(recorder.acknowledged, {longest: logs[longest]})
        await cluster.start()

    async with cluster, cluster.client(timeout=60) as client:

        async def count(times: int) -> None:
            for _ in range(times):
                total = await recorder.execute(client, Counter.Increment(1))
                assert total == len(recorder.acknowledged)  # none was lost, and none ran twice

        await count(20)
        for crash in (crash_everything, crash_database):
            async with asyncio.TaskGroup() as tasks:
                crashing = tasks.create_task(crash())
                while not crashing.done():  # An idle server would flush before the kill arrives.
                    await count(1)
            await count(10)

        for node in cluster:
            await node.wait_applied(recorder.acknowledged[-1].index)
        await assert_replicas_agree(cluster)
    assert_nothing_lost(recorder.acknowledged, await cluster.read_logs(Counter().command_type))
