import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest
from replica_set import ReplicaSet

from mosaik.machines import Counter
from mosaik.testing import Cluster, Recorder, assert_nothing_lost, assert_replicas_agree


@pytest.fixture
def servers() -> Iterator[ReplicaSet]:
    with ReplicaSet(3) as servers:
        yield servers


async def test_commands_survive_five_killed_primaries(servers: ReplicaSet, tmp_path: Path) -> None:
    url = f"mongodb://{','.join(servers.hosts)}/test?replicaSet=test&collection={{node}}"
    cluster = Cluster(tmp_path, storage=url, machine="mosaik.machines:Counter", start_timeout=120)
    recorder = Recorder()

    async with cluster, cluster.client(timeout=120) as client:

        async def count(times: int) -> None:
            for _ in range(times):
                total = await recorder.execute(client, Counter.Increment(1))
                assert total == len(recorder.acknowledged)  # none was lost, and none ran twice

        await count(20)
        for _ in range(5):
            async with asyncio.TaskGroup() as tasks:
                killing = tasks.create_task(asyncio.to_thread(servers.kill_primary))
                while not killing.done():
                    await count(1)
            await count(10)
            await asyncio.to_thread(servers.start)
            await count(10)

        await cluster.kill()  # Now only the database holds the commands.
        await cluster.start()
        await count(1)
        for node in cluster:
            await node.wait_applied(recorder.acknowledged[-1].index)
        await assert_replicas_agree(cluster)
    assert_nothing_lost(recorder.acknowledged, await cluster.read_logs(Counter().command_type))
