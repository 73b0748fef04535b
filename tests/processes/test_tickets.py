"""Admission to a group of real nodes by the tickets that ``mosaik node`` presents and requires."""

import asyncio
import signal
import time
from collections.abc import AsyncIterator
from datetime import timedelta
from pathlib import Path
from typing import Any, Final

import pytest

from mosaik import Operator
from mosaik.errors import DialError
from mosaik.machines import Map
from mosaik.primitives.peer import SecretKey
from mosaik.protocol.reports.group import GroupReport
from mosaik.testing import Cluster, ClusterNode
from mosaik.tickets import Es256SigningKey, JwtTicketBuilder
from mosaik.transport import Identity
from tests.processes.support.timing import FAST

#: The issuer key of the two members, and that of the guest, which is admitted and expelled.
OPS: Final = Es256SigningKey.random()
GUESTS: Final = Es256SigningKey.random()


class TicketCluster:
    """Two members, and a guest node that wants to join."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        *self.members, self.guest = cluster.nodes
        for name, key in (("ops", OPS), ("guests", GUESTS)):
            key.verifying_key().write_file(cluster.directory / f"{name}.pub")
        for node in cluster.nodes:
            self.configure(node, issuer="ops")
            # Create the node key before the node runs, so that the ticket can name its peer id.
            with_key = Identity.in_directory(node.data_dir)
            node._peer = with_key.peer
            with_key.close()
        for node in self.members:
            self.issue(node, OPS, 3600)

    def configure(self, node: ClusterNode, issuer: str) -> None:
        group: dict[str, Any] = {"issuer_keys": ["ops.pub", "guests.pub"]}
        group |= {"issuer": issuer, "ticket_file": f"{node.name}.ticket"}
        node.settings["group"] = node.settings["group"] | group

    def issue(self, node: ClusterNode, key: Es256SigningKey, seconds: float) -> None:
        """Write a node's ticket, and make the node reload it if it is running."""
        builder = JwtTicketBuilder(key).issuer("ops").expires_in(timedelta(seconds=seconds))
        ticket = builder.build(node.peer)
        (self.cluster.directory / f"{node.name}.ticket").write_bytes(ticket.data)
        self.renew(node)

    def renew(self, *nodes: ClusterNode) -> None:
        for node in nodes:
            if node.is_running:
                node.process.send_signal(signal.SIGHUP)

    async def refusals(self) -> int:
        """Return how many connections the members refused for lack of a valid ticket."""
        reports = [await self.report(node) for node in self.members]
        return sum(each.refused.get("NOT_ALLOWED", 0) for each in reports)

    async def assert_refuses_guest(self) -> None:
        """Wait until the members refuse the guest again, and assert that it has no bond."""
        before = await self.refusals()
        async with asyncio.timeout(20):
            while await self.refusals() == before:
                await asyncio.sleep(0.02)  # poll, since there is no event for this
        assert not await self.has_guest()

    async def has_guest(self) -> bool:
        return any(
            [str(self.guest.peer) in (await self.report(node)).bonds for node in self.members]
        )

    async def wait_for_guest(self, *, bonded: bool, within: float = 20) -> None:
        async with asyncio.timeout(within):
            while await self.has_guest() != bonded:
                await asyncio.sleep(0.02)  # poll, since there is no event for this

    async def commit(self) -> int:
        """Commit a command on both members, and return its index."""
        index, _ = await self.members[0].execute(Map.Insert("colour", "red"))
        await self.members[1].wait_applied(index)
        return index

    async def report(self, node: ClusterNode) -> GroupReport:
        cluster, secret = self.cluster, SecretKey.generate()
        builder = JwtTicketBuilder(OPS).issuer(node.settings["group"]["issuer"]).expires_in(600)
        async with (
            Operator(
                cluster.network,
                bootstrap=[node.address],
                key=cluster.key,
                identity=secret,
                tickets=[builder.build(secret.peer)],
            ) as operator,
            asyncio.timeout(20),
        ):
            while True:
                try:
                    return await operator.status(node.address)
                except DialError:  # the node is still starting
                    await asyncio.sleep(0.02)  # poll, since there is no event for this


@pytest.fixture
async def nodes(tmp_path: Path) -> AsyncIterator[TicketCluster]:
    consensus = {**FAST, "bootstrap_expect": 2}
    cluster = Cluster(tmp_path, nodes=3, storage="memory", consensus=consensus)
    nodes = TicketCluster(cluster)
    async with cluster:
        await cluster.leader(among=nodes.members)
        yield nodes


@pytest.mark.slow
async def test_node_without_valid_ticket_is_never_admitted(nodes: TicketCluster) -> None:
    await nodes.assert_refuses_guest()  # it has no ticket yet
    nodes.issue(nodes.guest, Es256SigningKey.random(), 3600)
    await nodes.assert_refuses_guest()
    await nodes.guest.kill()
    nodes.configure(nodes.guest, issuer="another")
    nodes.issue(nodes.guest, GUESTS, 3600)
    await nodes.guest.start()
    with pytest.raises(TimeoutError):  # its ticket requirements differ, so its group id differs
        await nodes.wait_for_guest(bonded=True, within=1)
    assert (await nodes.report(nodes.guest)).group != (await nodes.report(nodes.members[0])).group
    assert (await nodes.report(nodes.guest)).bonds == ()
    await nodes.commit()


@pytest.mark.slow
async def test_bond_follows_ticket_renewal_expiry_and_key_revocation(nodes: TicketCluster) -> None:
    nodes.issue(nodes.guest, GUESTS, 10)
    expired_at = time.monotonic() + 10.5
    await nodes.wait_for_guest(bonded=True)
    await nodes.guest.wait_applied(await nodes.commit())
    refused = await nodes.refusals()
    nodes.issue(nodes.guest, GUESTS, 3600)
    with pytest.raises(TimeoutError):  # the first ticket expires meanwhile
        await nodes.wait_for_guest(bonded=False, within=expired_at - time.monotonic())
    assert await nodes.refusals() == refused
    # The ticket must still be valid when a busy machine loads it, or the node keeps the old one.
    nodes.issue(nodes.guest, GUESTS, 6)
    await nodes.wait_for_guest(bonded=False)
    await nodes.commit()
    nodes.issue(nodes.guest, GUESTS, 3600)
    await nodes.wait_for_guest(bonded=True)
    (nodes.cluster.directory / "guests.pub").unlink()
    Es256SigningKey.random().verifying_key().write_file(nodes.cluster.directory / "guests.pub")
    nodes.renew(*nodes.members)
    await nodes.wait_for_guest(bonded=False)
    await nodes.commit()
