"""Members and clients are served although strangers have filled the catalog and used up every budget."""

import asyncio
import time
from typing import TYPE_CHECKING

import pytest

from mosaik.discovery import DiscoveryConfig
from mosaik.discovery.wire import Entries
from mosaik.machines import KeyValue
from mosaik.machines.key_value import Put
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import PeerEntry, PeerVersion, SecretKey, SignedPeerEntry
from mosaik.replica.bonds import bootstrap_guard
from mosaik.transport import CloseReason, TlsTransport
from tests.discovery.conftest import Attacker
from tests.support.fakes import FAST
from tests.support.members import Members, Settings
from tests.support.probes import discovery_of
from tests.waiting import leave_time, until

if TYPE_CHECKING:
    from tests.discovery.conftest import Net

FOREVER = 1e6
MEMBER = Settings(machine=KeyValue, directory=None, storage=None, consensus=FAST)


def false_peer(network: Digest, *groups: Digest) -> SignedPeerEntry:
    secret, now = SecretKey.generate(), int(time.time() * 1000)
    return PeerEntry(
        network=network,
        version=PeerVersion(now, now),
        peer=secret.peer,
        addresses=("memory:nowhere",),
        groups=frozenset(groups),
    ).sign(secret)


async def test_false_peers_delay_neither_a_bootstrap_nor_a_new_member(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bootstrap_guard, "CLAIM_TIMEOUT", FOREVER)
    limits = DiscoveryConfig(max_peers=40)
    for _ in range(3):
        await members.add(MEMBER, network={"discovery": limits, "bootstrap": ()}, memory_links=True)
    nodes = [member.network for member in members]
    groups = [members[0].join()]
    for node in nodes:
        for _ in range(limits.max_peers):
            node.discovery().feed(false_peer(node.network_id, groups[0].id))
        discovery_of(node)._gossip.budget.charge(FOREVER)
        discovery_of(node)._dialer._budget.charge(FOREVER)
    await asyncio.wait_for(groups[0].when().online(), 30)
    for node, member in zip(nodes[1:], members[1:], strict=True):
        groups.append(member.join())
        await until(lambda: node.discovery().me().groups)  # noqa: B023 - awaited at once
        await node.discovery().dial(*nodes[0].addresses)
    await until(lambda: all(len(group.bonds()) == 2 for group in groups))


@pytest.mark.slow
async def test_member_client_and_operator_connect_while_strangers_have_no_budget(
    members: Members,
) -> None:
    first = await members.add(MEMBER, network={})
    assert isinstance(first.network.transport, TlsTransport)
    first.network.transport._budget.charge(FOREVER)
    await first.start()
    async with first.client(KeyValue()) as client:
        await client.execute(Put("key", b"value"))
    async with first.operator() as operator:
        await operator.status()
    second = await members.join(MEMBER, network={})
    await until(lambda: len(second.group.bonds()) == 1)


async def test_gossip_of_a_stranger_waits_for_the_budget(net: Net) -> None:
    (one,) = await net.full(1)
    stranger, budget = Attacker(net), one.discovery._gossip.budget
    await stranger.dial(one)
    budget.delay = lambda: 0.01  # type: ignore[method-assign]  # exhausted until it is deleted
    stranger.send(Entries((stranger.signed().raw,)))
    await leave_time(0.05)
    assert not one.knows(stranger.peer)
    del budget.delay
    await until(lambda: one.knows(stranger.peer))


async def test_stranger_that_overdraws_the_budget_is_disconnected(net: Net) -> None:
    (one,) = await net.full(1)
    stranger = Attacker(net)
    await stranger.dial(one)
    one.discovery._gossip.budget.charge(FOREVER)
    stranger.send(Entries(()))
    assert (await asyncio.wait_for(stranger.close_future, 30))[0] == CloseReason.TOO_MANY
