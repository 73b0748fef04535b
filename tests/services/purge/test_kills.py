"""``mosaik purge`` on three processes under load. With MOSAIK_PURGE_KILLS=all, each dies at each step."""

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from mosaik import Operator
from mosaik.testing import Cluster
from tests.landing import ROOT
from tests.services.purge.dying import STEPS
from tests.services.purge.people import BACKENDS, MARK, People, holders

KILLS = [("drafted", "sqlite"), ("vacuumed", "sqlite"), ("copied", "lmdb")]
if os.environ.get("MOSAIK_PURGE_KILLS") == "all":
    KILLS[:] = [(step, backend) for step, (*_, backends) in STEPS.items() for backend in backends]


async def run_purge(
    directory: Path, *options: str, reply: str = ""
) -> subprocess.CompletedProcess[str]:
    command = [
        sys.executable,
        "-m",
        "mosaik",
        "purge",
        "--config",
        f"{directory}/node-1.toml",
        "--timeout=60",
        *options,
    ]
    return await asyncio.to_thread(
        lambda: subprocess.run(command, input=reply, text=True, capture_output=True, check=False)
    )


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.timeout(60 * len(KILLS) + 240)
async def test_member_that_dies_in_purge_loses_no_command_and_completes_it(tmp_path: Path) -> None:
    pytest.importorskip("lmdb")
    pytest.importorskip("rocksdict")
    cluster = Cluster(tmp_path, machine="tests.services.purge.dying:create", path=[ROOT])
    nodes = dict(zip(BACKENDS, cluster.nodes, strict=True))
    for backend, node in nodes.items():
        node.settings["storage"] = {
            "url": backend,
            "rows": "file" if backend == "sqlite" else "memory",
        }
    operator = Operator(cluster.network, bootstrap=cluster.addresses, key=cluster.key, timeout=60)
    count, stop = 0, asyncio.Event()

    async def add() -> None:
        nonlocal count
        while not stop.is_set():
            count += 1
            assert (await client.execute(People.add(), timeout=60)).result == count
            await asyncio.sleep(0.1)  # The load leaves processor time to other tests.

    async def wait_complete(index: int) -> None:
        while (report := await operator.purge_status()).outstanding or report.index < index:
            await asyncio.sleep(0.2)  # A purge is only polled.

    async with cluster, cluster.client() as client, operator:
        await cluster.wait_online()
        load = asyncio.create_task(add())
        declined = await run_purge(tmp_path, reply="no\n")
        assert "cached results" in declined.stderr
        assert not (await operator.purge_status()).index
        for step, backend in KILLS:
            await client.execute(People.put(MARK), idempotency_key=step + backend)
            await client.execute(People.erase(MARK))
            assert holders(tmp_path)
            node = nodes[backend]
            (tmp_path / f"{node.name}.die").write_text(step)
            purge = asyncio.create_task(operator.purge())
            assert await node.process.wait() == 9
            await node.start()
            await wait_complete((await purge).index)
            assert not holders(tmp_path), (step, backend)
        repeated = await run_purge(tmp_path, "--json", reply="purge\n")
        shown = json.loads(repeated.stdout)
        # The command rightly stops waiting for a member that stalls.
        assert {each["state"] for each in shown["members"]} <= {"done", "unavailable", "waiting"}
        assert repeated.returncode == bool(shown["outstanding"])
        await wait_complete(shown["index"])
        stop.set()
        await load
        await cluster.wait_online()
        for node in cluster:
            assert [*await node.query(People.totals())] == [count, 300]
        assert "a purge does not reach" in (await run_purge(tmp_path, "--status")).stdout
