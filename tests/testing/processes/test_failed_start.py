"""A `Cluster` that cannot start."""

import asyncio
from pathlib import Path

import pytest

from mosaik.errors import ConfigError
from mosaik.testing import Cluster


async def test_cluster_that_cannot_spawn_one_node_leaves_no_other_running(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = Cluster(tmp_path)
    spawn, spawned = cluster.nodes[0].process.start, asyncio.Event()

    async def spawn_late() -> None:
        await asyncio.sleep(0.2)
        await spawn()
        spawned.set()

    async def refuse() -> None:
        raise OSError("no more processes")

    monkeypatch.setattr(cluster.nodes[0].process, "start", spawn_late)
    monkeypatch.setattr(cluster.nodes[1].process, "start", refuse)
    with pytest.raises(OSError, match="no more processes"):
        async with cluster:
            pass
    await spawned.wait()
    assert cluster.kill_remaining() == []


def test_class_name_as_storage_is_refused_before_any_node_starts(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"python://\?class=module:Class"):
        Cluster(tmp_path, storage="journal:Journal")
