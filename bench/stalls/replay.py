"""Starts a node on a long log of committed commands, and returns the stalls of its replay."""

import asyncio
from pathlib import Path
from typing import Final

import msgspec

from bench.stalls.long_log import extend_log
from bench.stalls.loopwatch import Stall
from bench.stalls.watched import MACHINE, stalls_of
from mosaik.machines import Map
from mosaik.testing import Cluster, ClusterNode

__all__ = ["KEYS", "cluster_of_one", "prepare", "replay"]

#: The commands cycle through this many keys. Resizing a dictionary of several hundred thousand keys
#: would itself stall the loop.
KEYS: Final = 10_000


def cluster_of_one(directory: Path, backend: str, machine: str = MACHINE) -> Cluster:
    """Return a one-node cluster whose state machine watches its event loop."""
    return Cluster(
        directory,
        nodes=1,
        storage=backend,
        consensus={"bootstrap_delay": 0.1},
        machine=machine,
    )


async def prepare(node: ClusterNode, length: int, *, blocking: str = "") -> None:
    """Let a single node bootstrap its group, stop it, and extend its log to this length.

    Args:
        blocking: A key for the command in the middle of the log.
    """
    await node.wait_for_event("online")
    await node.execute(Map.Insert("key-0", "value"))
    await node.stop()
    insertions = [_encoded(f"key-{number}") for number in range(KEYS)]
    parts = [(length, insertions)]
    if blocking:
        middle = length // 2
        parts = [(middle, insertions), (middle + 1, [_encoded(blocking)]), *parts]
    for until, payloads in parts:
        await asyncio.to_thread(extend_log, node.storage, node.data_dir, until, payloads)


def _encoded(key: str) -> bytes:
    return msgspec.msgpack.encode(Map.Insert(key, "value"))


async def replay(node: ClusterNode, length: int) -> list[Stall]:
    """Start a prepared node, and return its stalls once it has applied its log."""
    await node.start()
    await node.wait_applied(length, timeout=120 + length / 10_000)
    stalls = await stalls_of(node)
    assert await node.query(Map.Size()) >= KEYS, "everything was applied"
    return stalls
