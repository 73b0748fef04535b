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
    cluster = Cluster(tmp_path, storage=server.url(URL), machine="mosaik.machines:Counter")
    recorder = Recorder()
    async with cluster, cluster.client(timeout=60) as client:

        async def count(first: int, last: int) -> None:
            for expected in range(first, last + 1):
                total = await recorder.execute(client, Counter.Increment(1))
                assert total == expected  # none was lost, and none ran twice

        await count(1, 20)

        # The database dies during writes. The nodes reconnect, and the client retries.
        writes = asyncio.create_task(count(21, 100))
        await asyncio.to_thread(server.kill)
        await asyncio.to_thread(server.start)
        await writes

        # Everything dies, so only the database's files hold the commands.
        await asyncio.gather(asyncio.to_thread(server.kill), cluster.kill())
        await asyncio.to_thread(server.start)
        await cluster.start()
        await count(101, 110)

        for node in cluster:
            await node.wait_applied(recorder.acknowledged[-1].index)
        await assert_replicas_agree(cluster)
    assert_nothing_lost(recorder.acknowledged, await cluster.read_logs(Counter().command_type))
