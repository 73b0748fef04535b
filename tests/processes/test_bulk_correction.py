"""`mosaik state set --where` corrects 50,000 rows beside a writer, while the leader is killed twice."""

import asyncio
import json
import sys
from pathlib import Path
from random import Random
from typing import Final

import pytest

from mosaik.testing import Cluster
from tests.processes.support.priorities import Jobs

ROWS: Final = 50_000
OTHERS: Final = 500
TIMEOUT: Final = 120


@pytest.mark.campaign
@pytest.mark.timeout(900)
async def test_each_row_changes_once_although_the_leader_is_killed_twice(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, machine=f"{Jobs.__module__}:Jobs")
    cluster.nodes[0].settings["storage"] |= {"rows": "file"}
    touched: list[int] = []

    async def write() -> None:
        random = Random(1)
        while tool.returncode is None:
            # It changes the rows of the latest steps, and adds a row that was not counted.
            if done := await client.query(Jobs.progress(), timeout=TIMEOUT):
                number, added = max(done - random.randint(1, 50), 0), ROWS + OTHERS + len(touched)
                await client.execute(Jobs.touch(number), timeout=TIMEOUT)
                await client.execute(Jobs.add(added, added + 1, "mail"), timeout=TIMEOUT)
                touched.append(number)
            await asyncio.sleep(0.02)  # the writer's pace

    async with cluster, cluster.client() as client:
        for start in range(0, ROWS + OTHERS, OTHERS):
            queue = "mail" if start < ROWS else "other"
            await client.execute(Jobs.add(start, start + OTHERS, queue), timeout=TIMEOUT)
        line = "state set jobs --where queue=mail --field priority=9 --reason why --yes --json"
        tool = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "mosaik", *line.split(), f"--timeout={TIMEOUT}"),
            *("--network", cluster.network, "--key-file", str(tmp_path / "group.key")),
            *(f"--bootstrap={address}" for address in cluster.addresses),
            stdout=asyncio.subprocess.PIPE,
        )
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(write())
            for mark in ROWS // 5, ROWS // 2:
                while (done := await client.query(Jobs.progress(), timeout=TIMEOUT)) < mark:
                    assert tool.returncode is None
                    await asyncio.sleep(0.01)  # nothing announces the progress
                leader = await cluster.leader()
                await leader.kill()
                assert done < ROWS
                await leader.start()
            output, _ = await tool.communicate()
        result = json.loads(output)
        assert (tool.returncode, result["matched"], result["changed"]) == (0, ROWS, ROWS)
        corrections = await client.query(Jobs.corrections(), timeout=TIMEOUT)
        assert corrections == {"mail 1": ROWS, "other 0": OTHERS, "mail 0": len(touched)}
        assert await client.query(Jobs.touches(), timeout=TIMEOUT) == len(touched) > 0
        ordinary = [*sorted({*touched}), *range(ROWS, ROWS + OTHERS + len(touched))]
        assert await client.query(Jobs.ordinary(), timeout=TIMEOUT) == ordinary
        await cluster.wait_online()
        for node in cluster:
            await node.wait_applied(result["index"], timeout=TIMEOUT)
            assert await node.query(Jobs.progress(), strong=False, timeout=TIMEOUT) == ROWS
