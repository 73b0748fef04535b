"""Measures event loop stalls while a node replays a million committed commands.

Run it as a module with a backend name, or with longer logs as ``make soak PART=stalls``.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from mosaik.machines import Map
from mosaik.testing import Cluster, ClusterNode
from tests.processes.support.long_log import extend_log
from tests.processes.support.loopwatch import Stall, worst
from tests.processes.support.watched import Stalls

__all__ = [
    "KEYS",
    "ROUNDS",
    "STALL",
    "Replay",
    "best_replay",
    "cluster_of_one",
    "prepare",
    "replay",
    "stalls_of",
]

#: The longest acceptable stall, in seconds.
STALL: Final = 0.010
#: A hypervisor can pause the whole machine occasionally. A stall caused by the code occurs every
#: time, so the best of several rounds counts. Rounds stop at the first good one.
ROUNDS: Final = 8
#: The commands cycle through this many keys. Resizing a dictionary of several hundred thousand keys
#: would itself take longer than `STALL`.
KEYS: Final = 10_000
#: The RocksDB driver holds the GIL while it opens a database, so only stalls after opening count.
_HOLDS_GIL_WHILE_OPENING: Final = "rocksdb"


class Replay(NamedTuple):
    """The result of one node start.

    Attributes:
        backend: The storage backend.
        seconds: The time until every entry was applied.
        opening: The longest stall before the first command was applied.
        applying: The longest stall from then on.
    """

    backend: str
    seconds: float
    opening: Stall
    applying: Stall

    @property
    def stall(self) -> float:
        """The longest stall that the storage driver did not cause, in seconds."""
        if self.backend == _HOLDS_GIL_WHILE_OPENING:
            return self.applying.seconds
        return max(self.opening, self.applying).seconds


def cluster_of_one(directory: Path, backend: str, machine: str = "watched_map") -> Cluster:
    """Return a one-node cluster with a state machine from `tests.processes.support.watched`."""
    return Cluster(
        directory,
        nodes=1,
        storage=backend,
        consensus={"bootstrap_delay": 0.1},
        machine=f"tests.processes.support.watched:{machine}",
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


async def replay(node: ClusterNode, length: int) -> Replay:
    """Start a prepared node, and wait until it has applied its log."""
    started = time.monotonic()
    await node.start()
    await node.wait_applied(length, timeout=30 + length / 50_000)
    seconds = time.monotonic() - started
    stalls = await stalls_of(node)
    assert await node.query(Map.Size()) >= KEYS, "everything was applied"
    opening = worst(stall for stall in stalls if not stall.progress)
    applying = worst(stall for stall in stalls if stall.progress)
    return Replay(node.storage, seconds, opening, applying)


async def best_replay(node: ClusterNode, length: int) -> Replay:
    """Restart a prepared node until a replay has no long stall, at most `ROUNDS` times. Return the best."""
    result = [await replay(node, length)]
    while result[-1].stall > STALL and len(result) < ROUNDS:
        await node.stop()
        result.append(await replay(node, length))
    return min(result, key=lambda each: each.stall)


async def stalls_of(node: ClusterNode, *, clear: bool = False) -> list[Stall]:
    """Return the longest stalls of a node's event loop so far."""
    answer: Any = await node.query(Stalls(clear), strong=False)
    return msgspec.convert(answer, list[Stall])


async def _once(backend: str, length: int) -> Replay:
    with tempfile.TemporaryDirectory(prefix="mosaik-replay-") as directory:
        async with cluster_of_one(Path(directory), backend) as cluster:
            (node,) = cluster.nodes
            await prepare(node, length)
            return await best_replay(node, length)


def main(arguments: list[str]) -> int:
    """Run a replay. Return 1 if the loop stalled for too long."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("backend")
    parser.add_argument("--length", type=int, default=1_000_000)
    options = parser.parse_args(arguments)
    result = asyncio.run(_once(options.backend, options.length))
    print(
        f"{result.backend}: {options.length} entries applied {result.seconds:.1f} s after the start"
    )
    print(f"  worst while opening:  {result.opening}")
    print(f"  worst while applying: {result.applying}")
    return int(result.stall > STALL)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
