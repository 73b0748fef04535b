"""The steps of docs/how-to/upgrade-from-0.9.md, on three processes of 0.9.0 from the git history.

Each runs a `Machine`, a `KeyValue` and a collection, and the first is encrypted. A process imports mosaik
from its working directory if it can, so changing that directory installs a release.
"""

import asyncio
import os
import pickle
import shutil
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from mosaik import Client, EncryptionKey, GroupKey
from mosaik.coordination import KV
from mosaik.machines import KeyValue
from mosaik.primitives.encryption import using_keys
from mosaik.storage.offline import open_offline
from mosaik.testing import Cluster, ClusterNode, ProcessEnded, assert_replicas_agree
from tests.golden.release_0_9 import member
from tests.golden.release_0_9.machines import Depot
from tests.groups.runtime.snapshots.harness import files
from tests.waiting import until

RELEASE = "7f0d6928"
ROOT = Path(__file__).parents[3]
MODULE = "tests.golden.release_0_9.machines"
CONFIG = "../nodes/node-1.toml"
ENCRYPTION_KEY = EncryptionKey(bytes(range(32)))
#: The options that select each group.
GROUPS = {
    "depot": ("--group", "default"),
    "store": ("--group", "store"),
    "collection": ("--key-file", "../nodes/collection.key"),
}
#: Members of 0.9.0 serve only the clients of that release, so this runs in its directory.
FILL = f"""
import pickle, sys
sys.path.append({str(ROOT)!r})
from mosaik.blocking import KV, Client
from {MODULE} import Depot

with Client.from_config({CONFIG!r}, machine=Depot()) as client:
    added = client.execute(Depot.add("pear"), idempotency_key="once")
    client.execute_many([Depot.add(str(n)) for n in range(500)])
with Client.from_config({CONFIG!r}, group="store") as client:
    for n in range(30):
        KV(client).put(f"key/{{n % 20}}", b"%d" % n, ttl=3600 if n % 2 else None)
    pickle.dump((added, list(KV(client).items("key/"))), sys.stdout.buffer)
"""


@pytest.fixture
def releases(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Work in the directory ``old`` with the package of 0.9.0, beside an empty ``new``."""
    (tmp_path / "new").mkdir()
    (tmp_path / "old").mkdir()
    monkeypatch.chdir(tmp_path / "old")
    command = ["git", "-c", f"safe.directory={ROOT}", "-C", str(ROOT), "archive"]
    command += ["-o", str(tmp_path / "old.zip"), RELEASE, "mosaik", "migrations"]
    if (
        not shutil.which("git")
        or subprocess.run(command, check=False, capture_output=True).returncode
    ):
        pytest.skip("needs git, and a clone with the history back to 0.9.0")
    shutil.unpack_archive(tmp_path / "old.zip")
    # The installed entry points are those of this release.
    with Path("mosaik/storage/backends/sql/sqlite_store.py").open("x") as module:
        module.write("from .sqlite import sqlite as SqliteLogStore\n")


def make_cluster(directory: Path) -> Cluster:
    cluster = Cluster(
        directory,
        machine=f"{MODULE}:Depot",
        path=[ROOT],
        consensus={"bootstrap_delay": 0.1, "election_timeout": 1.0},
        wrapper=[sys.executable, "-m", member.__name__],
    )
    GroupKey.generate().write_file(directory / "store.key")
    member.KEY.derive(member.COLLECTION).write_file(directory / "collection.key")
    ENCRYPTION_KEY.write_file(directory / "encryption.key")
    cluster.nodes[0].settings["storage"]["encryption_key_file"] = "encryption.key"
    for node in cluster:
        node.settings["groups.store"] = {"key_file": "store.key"}
    return cluster


def install(release: str, nodes: Iterable[ClusterNode], machine: str = "Depot") -> None:
    os.chdir(Path("..", release))
    for node in nodes:
        node.settings["group"]["machine"] = f"{MODULE}:{machine}"


async def mosaik(*words: str, status: int = 0) -> str:
    """Run a command of the installed release, and return its standard error."""
    command = [sys.executable, "-m", "mosaik", *words]
    command += ("--data-dir", "../nodes/node-2") if words[0] == "log" else ("--config", CONFIG)
    process = await asyncio.create_subprocess_exec(*command, stderr=subprocess.PIPE)
    _, errors = await process.communicate()
    assert process.returncode == status, errors.decode()
    return errors.decode()


async def start(*nodes: ClusterNode) -> list[list[int]]:
    """Start the stopped nodes, wait for their groups, and return each one's copy of the collection."""
    await asyncio.gather(*(node.start() for node in nodes if not node.is_running))
    for node in nodes:
        await wait_online(node, "default")
        await wait_online(node, "store")
    return [(await node.wait_for_event("starts"))["pids"] for node in nodes]


async def wait_online(node: ClusterNode, group: str) -> None:
    await node.wait_for_event(lambda it: it["event"] == "online" and it["group"] == group)


async def wait_for_tick(node: ClusterNode) -> None:
    before = await node.query(Depot.progress())
    async with asyncio.timeout(30):
        while await node.query(Depot.progress()) == before:
            pass


async def start_until_logged(node: ClusterNode, *texts: str) -> None:
    """Start a node, and wait until its output has each of the texts."""
    log = node.data_dir.with_suffix(".log")
    earlier = len(log.read_text())
    await node.start()
    await until(lambda: all(text in log.read_text()[earlier:] for text in texts))


def stored(node: ClusterNode) -> list[Any]:
    """Return a stopped node's snapshots, and the state of each log. A log id covers earlier entries."""
    with (
        using_keys((ENCRYPTION_KEY,), as_found=True),
        open_offline("sqlite", data_dir=node.data_dir) as store,
    ):
        logs = [store.log(each) for each in store.logs()]
        assert len(logs) == len(GROUPS)
        ends = [(log.last_pruned, log.last_id, log.snapshot) for log in logs]
        # A group that is not refused may record the new log format, which 0.9.0 ignores.
        states = [replace(log.hard_state, log_format=0) for log in logs]
    return [*ends, *states, *(each.read_bytes() for each in files(node.data_dir))]


async def assert_refused_unchanged(cluster: Cluster, node: ClusterNode) -> None:
    """Do steps 4 and 5, and return to 0.9.0 as the error says."""
    await node.query(Depot.progress())  # The node now has every command.
    await cluster.stop()
    before = stored(node)
    install("new", cluster)
    await node.start()
    with pytest.raises(ProcessEnded, match=r"written by mosaik 0\.9.*no snapshot covers it"):
        await node.wait_online()
    assert stored(node) == before
    install("old", cluster)
    await start(*cluster)


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.usefixtures("releases")
async def test_upgrade_is_refused_without_a_step_and_keeps_everything_with_all(
    tmp_path: Path,
) -> None:
    async with make_cluster(tmp_path / "nodes") as cluster:
        first, second, third = cluster
        await start(*cluster)
        output = await asyncio.to_thread(subprocess.check_output, [sys.executable, "-c", FILL])
        added, items = pickle.loads(output)
        assert len(items) == 20

        # Without step 3, there is no snapshot.
        await assert_refused_unchanged(cluster, third)
        # Without step 2, a command follows it.
        await mosaik("snapshot", *GROUPS["depot"])
        await first.execute(Depot.add("late"))
        state = await first.query(Depot.describe())
        await assert_refused_unchanged(cluster, second)
        # Without step 1, a timer does.
        await first.execute(Depot.tick(0.02))
        await mosaik("snapshot", *GROUPS["depot"])
        await wait_for_tick(first)
        await assert_refused_unchanged(cluster, first)

        # Steps 1 to 3.
        install("old", cluster, "held_depot")
        for node in cluster:
            await node.stop()
            await start(node)
        pids = (await third.wait_for_event("starts"))["pids"]
        assert len(pids) == 5 * 3
        for name, options in GROUPS.items():
            await mosaik("status", "--wait", "120", *options)
            await mosaik("snapshot", *options)
            await mosaik("backup", f"{name}.backup", *options)
        # The members' snapshots may be at different indices.
        await mosaik("reconfigure", "election_timeout=1.1", *GROUPS["depot"])
        await mosaik("snapshot", first.address, *GROUPS["depot"])

        # Without step 4, the members of 0.9.0 refuse an upgraded one. It can still go back.
        await first.stop()
        install("new", [first])
        await start_until_logged(first, "no common protocol version")
        assert not first.is_online
        await first.stop()
        install("old", [first], "held_depot")
        await start(first)
        assert await first.query(Depot.describe()) == state

        # Step 4, at first with the lines of step 1 left in.
        await cluster.stop()
        await mosaik("log", "backup", "sqlite", "all.backup")
        install("new", cluster, "held_depot")
        with pytest.raises(ProcessEnded, match=r"No module named .*\.alarm"):
            await first.start()
        await first.kill()
        install("new", cluster)

        # Steps 5 and 6.
        await start_until_logged(first, "started Depot", "started KeyValue", "started Collection")
        for copy in await start(*cluster):
            assert copy[: len(pids)] == pids

        # Without the end of step 6, a client is refused.
        install("old", [])
        refusal = await mosaik("kv", "put", "key/0", "lost", *GROUPS["store"], status=3)
        assert "mosaik/clients/1" in refusal

        async with Client.from_config(CONFIG, group="store", machine=KeyValue()) as store:
            assert [item async for item in KV(store).items("key/")] == items
        async with cluster.client(machine=Depot()) as client:
            again = await client.execute(Depot.add("pear"), idempotency_key="once")
            assert (again, again.result) == (added, added.result)
            await wait_for_tick(first)
            assert (await client.query(Depot.progress()))[0] == ["migrate", "new cluster"]
            await client.execute(Depot.tick(1e6))
        assert [await node.query(Depot.describe()) for node in cluster] == [state] * 3
        await assert_replicas_agree(cluster)
        assert {each.name.startswith("encrypted-") for each in files(first.data_dir)} == {True}

        # The way back.
        await cluster.stop()
        with open_offline("sqlite", data_dir=second.data_dir) as upgraded:
            groups = [f"--group={each.group.hex()}" for each in upgraded.logs()]
        for node in cluster:
            shutil.rmtree(node.data_dir)
        install("old", cluster)
        await mosaik("log", "restore", "all.backup", "sqlite", "--new-cluster", "--yes", *groups)
        await start(second)
        for copy in await start(*cluster):
            assert copy[: len(pids)] == pids
        assert await third.query(Depot.describe()) == state
        await mosaik("kv", "get", "key/19", *GROUPS["store"])
