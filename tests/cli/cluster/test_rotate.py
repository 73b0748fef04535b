"""``mosaik key rotate``: the commands that edit a key file, and a rotation of real nodes."""

import asyncio
import signal
import sys
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from mosaik import Client, GroupKey
from mosaik.cli import main
from mosaik.coordination import KV
from mosaik.machines import KeyValue
from mosaik.testing import Cluster
from tests.processes.support.operating import mosaik
from tests.processes.support.timing import FAST
from tests.waiting import until


def rotate(command: str, path: Path) -> int:
    return main(["key", "rotate", command, str(path)])


def has_reloaded(log: Path) -> bool:
    return "now accepts the group key" in log.read_text()


def test_begin_undo_and_prune_edit_the_key_file(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path, old = tmp_path / "group.key", GroupKey.generate()
    old.write_file(path)
    mode = 0o666 if sys.platform == "win32" else 0o400  # Windows replaces no read-only file.
    path.chmod(mode)
    assert rotate("undo", path) == 1
    assert rotate("begin", path) == 0
    first = GroupKey.from_file(path)
    assert rotate("begin", path) == 1
    assert GroupKey.from_file(path).keys == (first, old)

    assert rotate("undo", path) == 0
    assert GroupKey.from_file(path).keys == (old,)
    saved = tmp_path / f"group.key.{first.fingerprint.short}"
    assert rotate("prune", saved) == 0
    assert GroupKey.from_file(saved).keys == (first,)
    assert path.stat().st_mode & 0o777 == mode
    assert first.reveal()[:64] not in "".join(capsys.readouterr())


@pytest.mark.slow
async def test_three_processes_rotate_under_load_with_no_failed_request(tmp_path: Path) -> None:
    machine, path = "mosaik.machines:KeyValue", tmp_path / "group.key"
    async with Cluster(tmp_path, machine=machine, consensus=FAST) as cluster:
        await cluster.wait_online()
        config = ("--config", str(cluster.nodes[0]._config_file))
        written: list[str] = []

        def connect(key: GroupKey) -> Client[Any, Any, Any]:
            credential, addresses = key.issue("worker", role="write"), cluster.addresses
            return Client(cluster.network, bootstrap=addresses, key=credential, machine=KeyValue())

        async def work(key: GroupKey, stop: asyncio.Event) -> None:
            async with connect(key) as client:
                while not stop.is_set():
                    name = f"{key.generation}/{len(written)}"
                    await KV(client).put(name, b"x")
                    written.append(name)
                    await asyncio.sleep(0.005)  # Leaves CPU time for the commands.

        async def progress(generation: int) -> None:
            count = len(written)
            await until(lambda: any(n.startswith(f"{generation}/") for n in written[count:]), 60)

        async with asyncio.TaskGroup() as workers:
            stop_old, stop_new = asyncio.Event(), asyncio.Event()
            old_worker = workers.create_task(work(cluster.key, stop_old))
            await progress(0)
            assert rotate("begin", path) == 0
            for node in cluster.nodes:
                node.process.send_signal(signal.SIGHUP)
                await until(partial(has_reloaded, tmp_path / f"{node.name}.log"), 60)
                await progress(0)
            workers.create_task(work(GroupKey.from_file(path), stop_new))
            await progress(1)
            stop_old.set()
            await old_worker

            assert await mosaik("key", "rotate", "finish", *config) == {"removed": []}
            assert rotate("prune", path) == 0
            await cluster.nodes[0].stop()
            await cluster.nodes[0].start()
            await cluster.wait_online()
            await progress(1)
            stop_new.set()

        async with connect(GroupKey.from_file(path)) as client:
            assert {item.key async for item in KV(client).items()} == set(written)
