"""mosaik: three ``mosaik node`` processes. The client is an observer that forwards to the leader."""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from pathlib import Path
from typing import Any

import msgspec

import mosaik
from bench.contestant import run_client
from bench.load import KEYS, VALUE, ClosedLoop, Sample
from mosaik.cli.node.run import run_async
from mosaik.errors import QueryOffline
from mosaik.groups import Group, GroupKey
from mosaik.groups.config import ConsensusConfig, Observer
from mosaik.machines import Map
from mosaik.network import Network
from mosaik.testing import Cluster

__all__ = ["NETWORK", "Mosaik", "wait_caught_up"]

NETWORK = "mosaik-bench"


class Mosaik:
    """Three nodes on one storage backend."""

    payload = "16 B key, 112 B value"
    client = "4th process, observer"

    def __init__(self, storage: str) -> None:
        self.name = f"mosaik {mosaik.__version__}, {storage}"
        self.sync = "every batch" if storage != "memory" else "none (memory)"
        self._storage = storage
        self._cluster: Cluster | None = None

    async def start(self, directory: Path) -> None:
        """Start three nodes, and wait until they are online."""
        self._cluster = Cluster(directory, storage=self._storage, network=NETWORK)
        await self._cluster.start()
        await self._cluster.wait_online()

    async def measure(self, outstanding: int, seconds: float, warm_up: float) -> Sample:
        """Run this module as the client process."""
        assert self._cluster is not None
        key = self._cluster.directory / "group.key"
        numbers = (str(outstanding), str(seconds), str(warm_up))
        return await run_client(Sample, __name__, str(key), *numbers, *self._cluster.addresses)

    async def stop(self) -> None:
        """Kill the nodes."""
        if self._cluster is not None:
            await self._cluster.kill()


async def _client(
    key: GroupKey, addresses: list[str], outstanding: int, seconds: float, warm_up: float
) -> Sample:
    config = ConsensusConfig(bootstrap_expect=3, leadership=Observer())
    async with Network(NETWORK, bootstrap=addresses) as network:
        builder = network.groups().with_key(key).with_state_machine(Map(str, str))
        async with builder.with_consensus_config(config).join() as group:
            await group.when().online()
            await wait_caught_up(group)
            finished = asyncio.Event()

            def send(number: int) -> None:
                started = time.perf_counter()
                pending = group.execute(Map.Insert(f"key-{number % KEYS:012}", VALUE))
                pending.add_done_callback(lambda future: on_complete(started, future))

            def on_complete(started: float, future: asyncio.Future[Any]) -> None:
                loop.done(started, future.exception() is None)
                if loop.finished:
                    finished.set()

            loop = ClosedLoop(send, seconds, warm_up)
            loop.start(outstanding)
            await finished.wait()
            return loop.sample()


async def wait_caught_up(group: Group[Any, Any, Any]) -> None:
    """Wait until this new observer has replayed the earlier clients' writes, which is not measured."""
    while True:
        try:
            await group.query(Map.Size())
        except QueryOffline:
            continue  # the replay can outlast the query timeout
        return


def main(arguments: list[str]) -> None:
    """Run the client process."""
    parser = argparse.ArgumentParser()
    parser.add_argument("key")
    parser.add_argument("outstanding", type=int)
    parser.add_argument("seconds", type=float)
    parser.add_argument("warm_up", type=float)
    parser.add_argument("addresses", nargs="+")
    options = parser.parse_args(arguments)
    key = GroupKey.from_file(options.key)
    sample = run_async(
        _client(key, options.addresses, options.outstanding, options.seconds, options.warm_up)
    )
    print(msgspec.json.encode(sample).decode())


if __name__ == "__main__":
    main(sys.argv[1:])
