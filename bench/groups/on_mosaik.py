"""mosaik: three ``mosaik node`` processes with `KeyValue`, and a `Client` with exactly-once on."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from time import perf_counter
from typing import Any, Final

import mosaik
from bench.groups import on_etcd
from bench.groups.system import Done, Route, Send, Target, Workload
from bench.load import KEYS, key_names
from mosaik import Client, EncryptionKey, GroupKey
from mosaik.machines import KeyValue
from mosaik.machines.key_value import Get, Put
from mosaik.testing import Cluster, ClusterNode, free_ports

__all__ = ["NETWORK", "Mosaik", "MosaikFront", "connect", "enable_monitoring", "monitoring_url"]

NETWORK: Final = "mosaik-bench"


class Mosaik:
    """Three nodes on one storage backend, with default settings."""

    runs_all = True
    cluster: Cluster

    def __init__(self, storage: str, *, monitoring: bool = False, encrypted: bool = False) -> None:
        self.name = f"mosaik {mosaik.__version__}, {storage}"
        self.pids: list[int] = []
        self.addresses: list[str] = []
        self._storage = storage
        self._monitoring = monitoring
        self._encrypted = encrypted

    async def start(self, directory: Path, routes: Sequence[Route]) -> None:
        """Start three nodes, and wait until they are online."""
        self.cluster = Cluster(
            directory,
            storage=self._storage,
            network=NETWORK,
            machine="mosaik.machines:KeyValue",
        )
        self._configure(routes)
        await self.cluster.start()
        await self.cluster.wait_online()
        self.pids = [node.process.pid for node in self.cluster]

    def _configure(self, routes: Sequence[Route]) -> None:
        if self._monitoring:
            enable_monitoring(self.cluster)
        if self._encrypted:
            EncryptionKey.generate().write_file(
                key := self.cluster.directory.with_name("encryption.key")
            )
            for node in self.cluster:
                node.settings["storage"]["encryption_key_file"] = str(key)
        self.addresses = [each.public for each in routes[:3]]
        for node, route in zip(self.cluster, routes, strict=False):
            node.settings["network"].update(_network_settings(route, self.addresses))

    async def leader(self) -> int:
        """Return the leader's position."""
        return self.cluster.nodes.index(await self.cluster.leader())

    def target(self, addresses: list[str]) -> Target:
        """Return the target of a client, with the path of the group key."""
        return Target(__name__, addresses, {"key": str(self.cluster.directory / "group.key")})

    async def stop(self) -> None:
        """Kill the nodes."""
        await self.cluster.kill()


class MosaikFront(Mosaik):
    """The same nodes, called through etcd's protocol by the client that measures etcd."""

    def __init__(self, storage: str) -> None:
        super().__init__(storage)
        self.name += ", over gRPC"

    def _configure(self, routes: Sequence[Route]) -> None:
        super()._configure(routes)
        self.addresses = [each.public for each in routes[3:]]
        for node, route in zip(self.cluster, routes[3:], strict=True):
            node.settings["etcd"] = {"listen": route.listen}

    def target(self, addresses: list[str]) -> Target:
        """Return the target of the gRPC client."""
        return Target(on_etcd.__name__, addresses)


def _network_settings(route: Route, addresses: list[str]) -> Mapping[str, Any]:
    others = [each for each in addresses if each != route.public]
    return {"listen": route.listen, "advertise": [route.public], "bootstrap": others}


@asynccontextmanager
async def connect(target: Target, workload: Workload, done: Done) -> AsyncGenerator[Send]:
    """Connect a client. Each operation is one call with its own future."""
    key, keys, value = GroupKey.from_file(target.options["key"]), key_names(), workload.value

    def on_done(started: float, pending: asyncio.Future[Any]) -> None:
        done(started, pending.exception() is None)

    def put(number: int) -> None:
        callback = partial(on_done, perf_counter())
        client.execute(Put(keys[number % KEYS], value)).add_done_callback(callback)

    def get(number: int) -> None:
        callback = partial(on_done, perf_counter())
        client.query(Get(keys[number % KEYS])).add_done_callback(callback)

    async with Client(NETWORK, bootstrap=target.addresses, key=key, machine=KeyValue()) as client:
        yield put if workload.operation == "put" else get


def enable_monitoring(cluster: Cluster) -> Cluster:
    """Give each node of a cluster that has not started a monitoring endpoint. Return the cluster."""
    free = {f"127.0.0.1:{port}" for port in free_ports(len(cluster.nodes))}
    for node in cluster:
        node.settings["monitoring"] = {"listen": free.pop()}
    return cluster


def monitoring_url(node: ClusterNode) -> str:
    """Return the URL of the endpoint that `enable_monitoring` gave a node."""
    return f"http://{node.settings['monitoring']['listen']}"
