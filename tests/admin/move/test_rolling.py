"""Real members change their backend in turn while a client writes."""

import asyncio
from contextlib import closing
from itertools import pairwise
from pathlib import Path

import pytest

from bench.report import ROOT
from mosaik.machines import Counter
from mosaik.storage.data_dir.manifest import Manifest
from mosaik.testing import Cluster
from tests.admin.move.nodes import JOURNAL
from tests.storage.stores import encrypted_stores, require


@pytest.mark.campaign
@pytest.mark.real_time
async def test_group_under_load_moves_through_every_kind_of_store(tmp_path: Path) -> None:
    for backend in ("lmdb", "rocksdb", "postgresql"):
        require(backend)
    from tests.storage.backends.sql.servers import KINDS, ServerUnderTest, find_or_skip

    kind, backup = KINDS["postgres"], tmp_path / "backup"
    backup.mkdir()
    is_done = asyncio.Event()
    counts: list[int] = []

    async def write() -> None:
        while not is_done.is_set():
            counts.append((await client.execute(Counter.Increment(1))).result)
            await asyncio.sleep(0.05)

    with encrypted_stores(), closing(ServerUnderTest(kind, *find_or_skip(kind))) as server:
        cluster = Cluster(
            tmp_path,
            machine="mosaik.machines:Counter",
            consensus={"election_timeout": 2},
            snapshots={"entries": 200},
            path=[ROOT],
            start_timeout=120,
        )
        for node in cluster:
            node.settings["backup"] = {"url": backup.as_uri(), "interval": 1}
        async with cluster, cluster.client(timeout=120) as client:
            async with asyncio.TaskGroup() as writers:
                for _ in range(3):
                    writers.create_task(write())
                for step in pairwise(["sqlite", "lmdb", "rocksdb", None, JOURNAL, "sqlite"]):
                    written, shipped = len(counts), {*backup.rglob("*")}
                    for node in cluster:
                        old, new = (each or server.url(node.data_dir) for each in step)
                        node.settings["storage"] = {"url": new, "move_from": old}
                        await node.stop()
                        await node.start()
                        await node.wait_online(timeout=120)
                        [entry] = Manifest(node.data_dir).entries()
                        assert entry.url.startswith(new.partition(":")[0])
                        assert Manifest(node.data_dir).move() is None
                    async with asyncio.timeout(120):
                        while len(counts) == written or {*backup.rglob("*")} <= shipped:
                            await asyncio.sleep(0.1)
                is_done.set()
            assert sorted(counts) == [*range(1, len(counts) + 1)]
            await cluster.kill()
            await cluster.start()
            assert (await client.execute(Counter.Increment(0))).result == len(counts)
