"""Three processes import, index, backfill and export a table under a steady writer.

In the run that kills the leader in each phase, two of them keep their rows in a file.

``MOSAIK_TEST_ROWS=300000 pytest -s`` runs it at full size, and prints the writer's longest waits.
"""

import asyncio
import json
import os
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random
from typing import Any, Final

import pytest

from mosaik import Client, Operator
from mosaik.testing import Cluster
from tests.processes.support.audit import Audit

ROWS: Final = int(os.environ.get("MOSAIK_TEST_ROWS", "10000"))
MODULE: Final = "tests.processes.support.audit"
POLL: Final = 0.05
pytestmark = [pytest.mark.slow, pytest.mark.timeout(300 + ROWS / 100)]


class Service:
    """A cluster with its writer. ``changes`` has the index, the row and the actor of each write."""

    def __init__(self, cluster: Cluster, client: Client[Any, Any, Any], *, kills: bool) -> None:
        self.cluster = cluster
        self.client = client
        self.operator = Operator(cluster.network, bootstrap=cluster.addresses, key=cluster.key)
        self.kills = kills
        self.changes: list[tuple[int, int, str]] = []
        self.waits: list[float] = []
        self.is_writing = True

    async def write(self) -> None:
        random = Random(1)
        while self.is_writing:
            id, actor = random.randrange(ROWS), f"writer{len(self.changes)}"
            started = time.monotonic()
            applied = await self.client.execute(Audit.reassign(id, actor))
            self.waits.append(time.monotonic() - started)
            if applied.result:
                self.changes.append((int(applied), id, actor))
            await asyncio.sleep(0.02)  # the writer's pace

    async def mosaik(self, *arguments: str) -> Any:
        directory = self.cluster.directory
        environ = os.environ | {
            "MOSAIK_CONFIG": str(directory / "cli.toml"),
            "TMPDIR": str(directory),
        }
        command = [sys.executable, "-m", "mosaik", *arguments, "--json"]
        process = await asyncio.create_subprocess_exec(
            *command, env=environ, stdout=asyncio.subprocess.PIPE
        )
        output, _ = await process.communicate()
        assert process.returncode == 0
        return json.loads(output)

    async def phase(
        self, name: str, work: Awaitable[Any], is_halfway: Callable[[], Awaitable[bool]]
    ) -> Any:
        leader = await self.cluster.leader()
        term, started = leader.leader_term, time.monotonic()
        self.waits.clear()
        working = asyncio.ensure_future(work)
        if self.kills:
            while not await is_halfway():
                assert not working.done(), working.result()
                await asyncio.sleep(POLL / 10)  # nothing announces the progress
            await leader.kill()
            await leader.start()
        result = await working
        await self.cluster.wait_online()
        assert self.kills or leader.leader_term == term
        print(f"{name}: {time.monotonic() - started:.0f} s, longest wait {max(self.waits):.2f} s")
        return result

    async def has_imported_some(self) -> bool:
        return (await self.client.query(Audit.counts()))[0] > ROWS / 4

    async def has_swept_some(self) -> bool:
        return any(each.done > ROWS / 10 for each in (await self.operator.status()).sweeps)

    async def is_fetching(self) -> bool:
        return any(self.cluster.directory.glob("mosaik-*"))

    async def backfill(self) -> None:
        await self.client.execute(Audit.visit_all())
        while not (await self.client.query(Audit.counts()))[1]:
            await asyncio.sleep(POLL)  # nothing announces the end


def write_files(cluster: Cluster) -> Path:
    (cluster.directory / "cli.toml").write_text(
        f'[network]\nname = "{cluster.network}"\nbootstrap = {json.dumps(cluster.addresses)}\n'
        f'[group]\nkey_file = "group.key"\nmachine = "{MODULE}:Audit"\n'
    )
    path = cluster.directory / "entries.csv"
    with path.open("w") as file:
        file.write("id,tenant,actor,action,at,detail\n")
        for id in range(ROWS):
            file.write(f"{id},t{id % 50},user{id % 999},update,2026-03-01T10:00:00Z,change {id}\n")
    return path


@pytest.mark.campaign
@pytest.mark.parametrize("kills", [False, True])
async def test_no_write_fails_and_each_row_is_handled_once(tmp_path: Path, kills: bool) -> None:
    cluster = Cluster(tmp_path, machine=f"{MODULE}:Audit", consensus={"auto_upgrade": False})
    for node in cluster.nodes[1:] if kills else ():
        node.settings["storage"] |= {"rows": "file", "row_memory": 100 * ROWS}
    rows, out = write_files(cluster), tmp_path / "out"
    async with cluster, cluster.client() as client, asyncio.TaskGroup() as tasks:
        service = Service(cluster, client, kills=kills)
        await cluster.wait_online()
        async with service.operator:
            tasks.create_task(service.write())
            importing = service.mosaik("execute", "record", "--rows", str(rows))
            await service.phase("import", importing, service.has_imported_some)
            for node in cluster:
                await node.deploy(f"{MODULE}:Indexed")
            await service.phase("index", service.mosaik("upgrade"), service.has_swept_some)
            await service.phase("backfill", service.backfill(), service.has_swept_some)
            exporting = service.mosaik("state", "export", str(out))
            exported = await service.phase("export", exporting, service.is_fetching)
            assert await client.query(Audit.counts()) == (ROWS, 1)
            service.is_writing = False

    actors = {id: f"user{id % 999}" for id in range(ROWS)}
    actors |= {id: actor for index, id, actor in service.changes if index <= exported["index"]}
    with pytest.importorskip("duckdb").connect() as database:
        entries = database.read_parquet(str(out / "entries.parquet"))
        found = entries.select("id, actor, detail, visits").fetchall()
        index = database.read_parquet(str(out / "by_actor.parquet")).fetchall()
    assert found == [(id, actor, f"change {id}", 1) for id, actor in actors.items()]
    scan = sorted(([actor, id], id) for id, actor in actors.items())
    assert [(json.loads(key), id) for key, id in index] == scan
