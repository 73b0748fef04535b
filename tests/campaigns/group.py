"""The group of one workload, on the nodes that it shares with the others.

A `Cluster` knows one group, which is that of the first workload. `member` serves the further ones: their
events begin with the group's name, and their requests have it as a field.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, Final

from mosaik import Client, GroupKey, Operator
from mosaik.state_machine.protocol.factory import create_machine
from mosaik.testing import Cluster, ClusterNode
from mosaik.testing.processes.process import ProcessEvent
from mosaik.transport.tls import TlsTransport


class _Member(ClusterNode):
    """A node whose commands and queries go to a further group."""

    def __init__(self, node: ClusterNode, group: str, section: Mapping[str, Any]) -> None:
        vars(self).update(vars(node), settings={"group": section})
        self._group: Final = group

    async def _call(self, op: str, request: object, **options: Any) -> tuple[Any, Any]:
        return await super()._call(op, request, group=self._group, **options)


class CampaignGroup:
    """The leader, the members and the clients of a group.

    Args:
        name: That of its ``[groups.NAME]`` section, or "" for the cluster's own group.
        timeout: Seconds after which a call or a wait fails the run.

    Attributes:
        settings: By node, the group's sections ``consensus``, ``snapshots`` and ``backup``.
    """

    def __init__(self, cluster: Cluster, name: str, timeout: float) -> None:
        self.cluster: Final = cluster
        self.name: Final = name
        self.timeout: Final = timeout
        self.settings: Final[dict[ClusterNode, dict[str, Any]]] = {node: {} for node in cluster}
        self.key_file: Final = cluster.directory / f"{name or 'group'}.key"
        if name:
            GroupKey.generate().write_file(self.key_file)
            for node in cluster:
                node.settings[f"groups.{name}"] = {"key_file": self.key_file.name}
        self.key: Final = GroupKey.from_file(self.key_file)

    def section(self, node: ClusterNode) -> dict[str, Any]:
        """Return the section that names the machine with which a node starts."""
        section: dict[str, Any] = node.settings[f"groups.{self.name}" if self.name else "group"]
        return section

    def through(self, node: ClusterNode) -> ClusterNode:
        """Return a node's member of this group, for `execute` and `query` only."""
        return _Member(node, self.name, self.section(node)) if self.name else node

    def client(self, *, beside: ClusterNode | None = None, **options: Any) -> Client[Any, Any, Any]:
        """As `Cluster.client`."""
        cluster = self.cluster
        options.setdefault("timeout", self.timeout)
        options["machine"] = create_machine(self.section(cluster.nodes[0])["machine"])
        if beside is not None:
            source = beside.settings["network"]["source"]
            options["transport"] = partial(TlsTransport, source=source)
        return Client(cluster.network, bootstrap=cluster.addresses, key=self.key, **options)

    def operator(self, *addresses: str) -> Operator:
        """Return an operator that begins at these addresses, or at any node."""
        bootstrap = addresses or self.cluster.addresses
        return Operator(
            self.cluster.network, bootstrap=bootstrap, key=self.key, timeout=self.timeout
        )

    async def until(self, condition: Callable[[], object]) -> None:
        """Wait for a condition that has no event."""
        async with asyncio.timeout(self.timeout):
            while not condition():
                await asyncio.sleep(0.02)

    async def leader(self, *, among: Iterable[ClusterNode] | None = None) -> ClusterNode:
        """As `Cluster.leader`, but all these nodes must be running."""
        nodes = list(self.cluster if among is None else among)
        await self.until(lambda: any(map(self.leader_term, nodes)))
        return max(nodes, key=self.leader_term)

    def others(self, node: ClusterNode) -> list[ClusterNode]:
        return [each for each in self.cluster if each is not node]

    async def wait_online(self) -> None:
        """Wait until all members have reported that they are online."""
        await self.until(lambda: all(map(self._is_online, self.cluster)))

    def leader_term(self, node: ClusterNode) -> int:
        """Return the term in which a member last reported that it leads and is online, or 0."""
        event = self._latest(node, "leader")
        return int(event["term"]) if event and event["is_leader"] and self._is_online(node) else 0

    def _is_online(self, node: ClusterNode) -> bool:
        event = self._latest(node, "online", "offline")
        return event is not None and str(event["event"]).endswith("online")

    def _latest(self, node: ClusterNode, *kinds: str) -> ProcessEvent | None:
        assert node.is_running, f"{node.name} exited on its own; see its log"
        names = [f"{self.name} {kind}".strip() for kind in kinds]
        return next((it for it in reversed(node.process.events) if it["event"] in names), None)
