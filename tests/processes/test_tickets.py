"""Who may be in a group of real nodes, by the tickets that ``mosaik node`` shows and asks for."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator
from datetime import timedelta
from pathlib import Path
from typing import Any, Final, cast

import pytest

from mosaik.errors import DialError, StorageUnavailable
from mosaik.groups.status import GroupReport
from mosaik.machines import Map
from mosaik.operator.client import inspect_node
from mosaik.testing import Cluster, ClusterNode
from mosaik.tickets import Es256SigningKey, JwtTicketBuilder
from mosaik.transport import Identity
from tests.processes.test_cluster import FAST

#: Signs for two members; and for the third node, which is let in and put out.
OPS: Final = Es256SigningKey.random()
GUESTS: Final = Es256SigningKey.random()


class Club:
    """Two members, and a third node that would like to be one."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        *self.members, self.guest = cluster.nodes
        for name, key in (("ops", OPS), ("guests", GUESTS)):
            key.verifying_key().write_file(cluster.directory / f"{name}.pub")
        for node in cluster.nodes:
            self.settle(node, issuer="ops")
            # Made before the node runs, so that its ticket can name it.
            with_key = Identity.in_directory(node.data_dir)
            node._peer = with_key.peer
            with_key.close()
        for node in self.members:
            self.give(node, OPS, 3600)

    def settle(self, node: ClusterNode, issuer: str) -> None:
        group = {"key_file": "group.key", "issuer_keys": ["ops.pub", "guests.pub"]}
        group |= {"issuer": issuer, "ticket_file": f"{node.name}.ticket"}
        cast("dict[str, Any]", node.settings)["group"] = group

    def give(self, node: ClusterNode, key: Es256SigningKey, seconds: float) -> None:
        """Writes a node's ticket, and has it read if the node runs."""
        builder = JwtTicketBuilder(key).issuer("ops").expires_in(timedelta(seconds=seconds))
        ticket = builder.build(node.peer)
        (self.cluster.directory / f"{node.name}.ticket").write_bytes(ticket.data)
        self.renew(node)

    def renew(self, *nodes: ClusterNode) -> None:
        for node in nodes:
            if node.is_running:
                node.process.send_signal(signal.SIGHUP)

    async def refusals(self) -> int:
        """How often the members refused somebody for want of a ticket."""
        reports = [await report(node) for node in self.members]
        return sum(each.refused.get("NOT_ALLOWED", 0) for each in reports)

    async def refuses(self) -> None:
        """Waits until members have refused the guest once more, and looks that it has no bond."""
        before = await self.refusals()
        async with asyncio.timeout(20):
            while await self.refusals() == before:
                await asyncio.sleep(0.02)  # a node is asked, and says nothing by itself
        assert not await self.has_guest()

    async def has_guest(self) -> bool:
        return any([str(self.guest.peer) in (await report(node)).bonds for node in self.members])

    async def until_guest(self, *, there: bool, within: float = 20) -> None:
        async with asyncio.timeout(within):
            while await self.has_guest() != there:
                await asyncio.sleep(0.02)  # a node is asked, and says nothing by itself

    async def serves(self) -> int:
        """The members do; answers an index."""
        index, _ = await self.members[0].execute(Map.Insert("colour", "red"))
        await self.members[1].wait_applied(index)
        return index


async def report(node: ClusterNode) -> GroupReport:
    async with asyncio.timeout(20):
        while True:
            try:
                return (await inspect_node(node.data_dir)).group
            except (DialError, StorageUnavailable):  # it has only just begun
                await asyncio.sleep(0.02)  # a node is asked, and says nothing by itself


@pytest.fixture
async def club(tmp_path: Path) -> AsyncIterator[Club]:
    consensus = {**FAST, "bootstrap_expect": 2}
    cluster = Cluster(tmp_path, nodes=3, storage="memory", consensus=consensus)
    made = Club(cluster)
    async with cluster:
        await cluster.leader(among=made.members)
        yield made


@pytest.mark.slow
async def test_outsiders_never_get_in(club: Club) -> None:
    await club.refuses()  # it has no ticket yet
    club.give(club.guest, Es256SigningKey.random(), 3600)
    await club.refuses()
    await club.guest.kill()
    club.settle(club.guest, issuer="another")
    club.give(club.guest, GUESTS, 3600)
    await club.guest.start()
    with pytest.raises(
        TimeoutError
    ):  # its validator asks for something else: it is in another group
        await club.until_guest(there=True, within=1)
    assert (await report(club.guest)).group != (await report(club.members[0])).group
    assert (await report(club.guest)).bonds == ()
    await club.serves()


@pytest.mark.slow
async def test_a_ticket_is_renewed_and_expires_and_its_key_is_put_out_of_use(club: Club) -> None:
    club.give(club.guest, GUESTS, 3)
    await club.until_guest(there=True)
    await club.guest.wait_applied(await club.serves())
    refused = await club.refusals()
    club.give(club.guest, GUESTS, 3600)
    with pytest.raises(TimeoutError):  # the first one expires meanwhile
        await club.until_guest(there=False, within=3.5)
    assert await club.refusals() == refused
    # Long enough to arrive while it is good, on a busy machine too: what has expired replaces nothing.
    club.give(club.guest, GUESTS, 3)
    await club.until_guest(there=False)
    await club.serves()
    club.give(club.guest, GUESTS, 3600)
    await club.until_guest(there=True)
    (club.cluster.directory / "guests.pub").unlink()
    Es256SigningKey.random().verifying_key().write_file(club.cluster.directory / "guests.pub")
    club.renew(*club.members)
    await club.until_guest(there=False, within=4)
    await club.serves()
