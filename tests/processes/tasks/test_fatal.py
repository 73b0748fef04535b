"""A task that kills its process takes down neither the group nor other tasks."""

import asyncio
from pathlib import Path

import pytest

from mosaik import Operator
from mosaik.testing import Cluster, ClusterNode
from tests.campaigns.workload import FAST
from tests.processes.tasks.fatal import EXIT_STATUS, Neighbours

TIMEOUT = 90


@pytest.mark.slow
async def test_task_that_exits_is_set_aside_while_its_neighbours_finish(tmp_path: Path) -> None:
    exits: list[int] = []

    async def supervise(node: ClusterNode) -> None:
        while True:
            exits.append(await node.process.wait())
            await node.process.start()

    async def finished(count: int) -> list[str]:
        while len(await client.query(Neighbours.finished())) < count:
            await asyncio.sleep(0.2)
        return await client.query(Neighbours.finished())

    # An election that only the machine's load has caused would cost a harmless task a run too.
    consensus = {**FAST, "election_timeout": 3.0}
    machine = f"{Neighbours.__module__}:{Neighbours.__name__}"
    async with (
        Cluster(tmp_path, consensus=consensus, machine=machine) as cluster,
        cluster.client(timeout=TIMEOUT) as client,
        Operator(
            cluster.network, bootstrap=cluster.addresses, key=cluster.key, timeout=TIMEOUT
        ) as operator,
        asyncio.timeout(TIMEOUT),
        asyncio.TaskGroup() as background,
    ):
        await cluster.wait_online()
        supervisors = [background.create_task(supervise(node)) for node in cluster]
        id = (await client.execute(Neighbours.begin())).result
        assert await finished(3) == ["after", "before", "queued"]

        await cluster.wait_online()
        await client.execute(Neighbours.add("later"))
        assert await finished(4) == ["after", "before", "later", "queued"]
        assert exits == [EXIT_STATUS] * 3
        [failed] = await operator.tasks.list(state="failed")
        assert failed.id == id
        assert failed.error.startswith("RunLost")
        for supervisor in supervisors:
            supervisor.cancel()
