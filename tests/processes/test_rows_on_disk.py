"""Three real members equal a model through kills and damage to their page files."""

import asyncio
import shutil
from pathlib import Path
from typing import Any

import pytest

from mosaik.client.operator import Operator
from mosaik.config import MIN_ROW_MEMORY
from mosaik.primitives.encryption import EncryptionKey
from mosaik.storage.snapshots.archive import SnapshotArchive
from mosaik.storage.snapshots.file import FileSnapshotStore
from mosaik.testing import Cluster
from mosaik.testing.processes.process import RequestFailed
from tests.docs.pages import ROOT
from tests.replica.snapshots import paged_shop
from tests.replica.snapshots.paged_shop import Shop, flip_bits

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


async def digest_of(node: Any) -> Any:
    async with asyncio.timeout(120):
        while True:
            try:
                return tuple(await node.query(Shop.digest()))
            except RequestFailed as error:
                if "QueryOffline" not in str(error):
                    raise
            await asyncio.sleep(0.1)  # The node is rebuilding its rows.


async def test_members_equal_a_model_through_kills_and_damage(tmp_path: Path) -> None:
    machine, model = f"{paged_shop.__name__}:with_tiny_pages", Shop()
    cluster = Cluster(tmp_path, machine=machine, path=[ROOT], snapshots={"entries": 40, "keep": 1})
    encrypted, plain, _ = cluster.nodes
    for node in encrypted, plain:
        node.settings["storage"] |= {"rows": "file", "row_memory": MIN_ROW_MEMORY}
    key = EncryptionKey.generate()
    key.write_file(tmp_path / "node.key")
    encrypted.settings["storage"]["encryption_key_file"] = "node.key"

    async def write(count: int) -> None:
        for _ in range(count):
            await client.execute(Shop.step())
            model.step()

    async def write_and_compare() -> None:
        await write(10)
        assert [await digest_of(node) for node in cluster] == [model.digest()] * 3

    async with cluster, cluster.client(timeout=120) as client:
        await write(40)
        await write_and_compare()
        for node in encrypted, plain:
            flip_bits(node.data_dir)
            await write_and_compare()

            await asyncio.gather(write(3), node.kill())
            await node.start()
            await write_and_compare()

            earlier = {path: path.read_bytes() for path in node.data_dir.glob("pages/*/*/pages")}
            await write_and_compare()
            await node.kill()
            for path in filter(Path.exists, earlier):
                path.write_bytes(earlier[path])
            await node.start()
            await write_and_compare()

        shutil.rmtree(plain.data_dir / "pages", ignore_errors=True)
        await write_and_compare()
        await plain.kill()
        await write(60)
        await plain.start()
        await write_and_compare()
        async with Operator(
            cluster.network, key=cluster.key, bootstrap=cluster.addresses
        ) as operator:
            reports = [await operator.snapshot(node.peer) for node in cluster]
            group = bytes.fromhex((await operator.status()).group)
    digests = set[bytes]()
    for node, report in zip(cluster, reports, strict=True):
        store, keys = FileSnapshotStore(node.data_dir / "snapshots"), (key,) * (node is encrypted)
        *_, newest = await SnapshotArchive(store, group=group, peer=node.peer, keys=keys).list()
        assert newest.name == report.name
        digests.add(newest.digest)
    assert len(digests) == len({each.index for each in reports}) < 3
    logs = "".join(path.read_text() for path in tmp_path.glob("*.log"))
    assert logs.count("the page file is corrupt") >= 2
    assert "resumed the page file" in logs
    assert "differ at index" not in logs
    files = filter(Path.is_file, encrypted.data_dir.rglob("*"))
    assert not any(b"SECRET" in path.read_bytes() for path in files)
