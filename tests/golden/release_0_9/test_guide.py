"""The steps of docs/how-to/upgrade-from-0.9.md, on three processes of 0.9.0 from the git history."""

import asyncio
import pickle
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from mosaik.testing import Cluster, ProcessEnded, assert_replicas_agree
from tests.golden.release_0_9.machines import Depot

RELEASE = "7f0d6928"
ROOT = Path(__file__).parents[3]
MODULE = "tests.golden.release_0_9.machines"
#: Members of 0.9.0 serve only the clients of that release, so this runs in its directory.
FILL = f"""
import pickle, sys
sys.path.append({str(ROOT)!r})
from mosaik.blocking import Client
from {MODULE} import Depot

with Client.from_config("nodes/node-1.toml", machine=Depot()) as client:
    added = client.execute(Depot.add("pear"), idempotency_key="once")
    client.execute_many([*(Depot.add(str(n)) for n in range(500)), Depot.tick(0.02)])
    pickle.dump((added, client.query(Depot.describe())), sys.stdout.buffer)
"""


@pytest.fixture
def release(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Work in a directory with the package of 0.9.0, which `python -m mosaik` finds first."""
    monkeypatch.chdir(tmp_path)
    command = ["git", "-c", f"safe.directory={ROOT}", "-C", str(ROOT), "archive"]
    command += ["-o", str(tmp_path / "old.zip"), RELEASE, "mosaik", "migrations"]
    if (
        not shutil.which("git")
        or subprocess.run(command, check=False, capture_output=True).returncode
    ):
        pytest.skip("needs git, and a clone with the history back to 0.9.0")
    shutil.unpack_archive("old.zip")
    # The installed entry points are those of this release.
    with Path("mosaik/storage/backends/sql/sqlite_store.py").open("x") as module:
        module.write("from .sqlite import sqlite as SqliteLogStore\n")
    return tmp_path / "mosaik"


async def mosaik(*words: str) -> None:
    command = sys.executable, "-m", "mosaik", *words, "--config", "nodes/node-1.toml"
    assert await (await asyncio.create_subprocess_exec(*command)).wait() == 0


@pytest.mark.slow
@pytest.mark.real_time
async def test_refused_group_with_a_busy_timer_is_upgraded_by_the_steps(release: Path) -> None:
    consensus = {"bootstrap_delay": 0.1, "election_timeout": 1.0}
    cluster = Cluster("nodes", machine=f"{MODULE}:Depot", path=[ROOT], consensus=consensus)
    first, *_ = cluster

    def install(machine: str, *, is_old: bool) -> None:
        aside = release.with_name("aside")
        shutil.move(*((aside, release) if is_old else (release, aside)))
        for node in cluster:
            node.settings["group"]["machine"] = f"{MODULE}:{machine}"

    async with cluster:
        await cluster.wait_online()
        output = await asyncio.to_thread(subprocess.check_output, [sys.executable, "-c", FILL])
        added, state = pickle.loads(output)
        await mosaik("snapshot", first.address)  # The timer fires after it.
        await cluster.stop()
        install("Depot", is_old=False)
        await first.start()
        with pytest.raises(ProcessEnded, match=r"written by mosaik 0\.9"):
            await first.wait_online()

        install("held_depot", is_old=True)
        await cluster.start()
        await mosaik("status", "--wait", "120")
        await mosaik("snapshot")
        await mosaik("backup", "before-upgrade.backup")
        _, ticks = await first.query(Depot.progress())
        await mosaik("reconfigure", "election_timeout=1.1")
        await mosaik(
            "snapshot", first.address
        )  # The members' snapshots are now at different indices.
        await cluster.stop()
        install("Depot", is_old=False)
        await cluster.start()
        await cluster.wait_online()

        async with cluster.client(machine=Depot()) as client:
            again = await client.execute(Depot.add("pear"), idempotency_key="once")
            assert (again, again.result) == (added, added.result)
            while (progress := await client.query(Depot.progress()))[1] == ticks:
                pass
            assert progress[0] == ["migrate", "new cluster"]
            await client.execute(Depot.tick(1e6))
        assert [await node.query(Depot.describe()) for node in cluster] == [state] * 3
        await assert_replicas_agree(cluster)
