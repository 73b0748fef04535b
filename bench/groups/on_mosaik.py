"""mosaik: three ``mosaik node`` processes with `KeyValue`, and a `Client` with exactly-once on."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import mosaik
from bench.groups import mosaik_client, on_etcd
from bench.groups.system import Route, Target
from mosaik import EncryptionKey
from mosaik.testing import Cluster, ClusterNode, free_ports

__all__ = ["Mosaik", "MosaikFront", "enable_monitoring", "monitoring_url"]


class Mosaik:
    """Three nodes on one storage backend, with default settings."""

    cluster: Cluster

    def __init__(
        self,
        storage: str,
        *,
        monitoring: bool = False,
        encrypted: bool = False,
        backup: Mapping[str, float] | None = None,
        wrapper: Sequence[str] = (),
    ) -> None:
        self.name = f"mosaik {mosaik.__version__}, {storage}"
        self.pids: list[int] = []
        self.addresses: list[str] = []
        self._storage = storage
        self._monitoring = monitoring
        self._encrypted = encrypted
        self._backup = backup
        self._wrapper = wrapper

    async def start(self, directory: Path, routes: Sequence[Route]) -> None:
        """Start three nodes, and wait until they are online."""
        self.cluster = Cluster(
            directory,
            storage=self._storage,
            network=mosaik_client.NETWORK,
            machine="mosaik.machines:KeyValue",
            wrapper=self._wrapper or ["env"],  # A forked node would start faster, and be larger.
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
        if self._backup is not None:
            bucket = self.cluster.directory.with_name("backup")
            bucket.mkdir(parents=True, exist_ok=True)
            for node in self.cluster:
                node.settings["backup"] = {"url": bucket.as_uri(), **self._backup}
        self.addresses = [each.public for each in routes[:3]]
        for node, route in zip(self.cluster, routes, strict=False):
            node.settings["network"].update(_network_settings(route, self.addresses))

    async def leader(self) -> int:
        """Return the leader's position."""
        return self.cluster.nodes.index(await self.cluster.leader())

    def target(self, addresses: list[str]) -> Target:
        """Return the target of a client, with the path of the group key."""
        options = {"key": str(self.cluster.directory / "group.key")}
        return Target(mosaik_client.__name__, addresses, options, self._wrapper)

    async def stop(self) -> None:
        """Kill the nodes."""
        await self.cluster.kill()


class MosaikFront(Mosaik):
    """The same nodes, called through etcd's protocol by the client that measures etcd."""

    def __init__(self, storage: str, *, wrapper: Sequence[str] = ()) -> None:
        super().__init__(storage, wrapper=wrapper)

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


def enable_monitoring(cluster: Cluster) -> Cluster:
    """Give each node of a cluster that has not started a monitoring endpoint. Return the cluster."""
    free = {f"127.0.0.1:{port}" for port in free_ports(len(cluster.nodes))}
    for node in cluster:
        node.settings["monitoring"] = {"listen": free.pop()}
    return cluster


def monitoring_url(node: ClusterNode) -> str:
    """Return the URL of the endpoint that `enable_monitoring` gave a node."""
    return f"http://{node.settings['monitoring']['listen']}"
