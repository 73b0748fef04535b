"""Members still bond when many unverified peers list the group."""

import asyncio
import time

import pytest

from mosaik.primitives.ids import PeerId
from mosaik.primitives.peer import PeerEntry, PeerVersion, SecretKey
from mosaik.replica.bonds.dialer import FAILURE_DELAY, MAX_ATTEMPTS
from mosaik.transport import Link
from tests.replica.bonds.bonding import BONDING, GROUP, bonded
from tests.replica.bonds.fake_members import publish_fake_members
from tests.support.fakes import FakeNode
from tests.support.members import Members
from tests.support.probes import mesh_of
from tests.waiting import until

pytestmark = pytest.mark.usefixtures("short_claim_timeout")

#: An address that accepts connections and never replies.
SILENCE = "memory: silence"


class DialRecorder:
    """A wrapper that records a node's dials. Dials to `SILENCE` hang until their timeout."""

    def __init__(self, node: FakeNode) -> None:
        self.now = 0
        self.peak = 0
        self.dialled: set[PeerId] = set()
        self._dial = node.dial
        node.dial = self.dial  # type: ignore[method-assign]  # records the dials

    async def dial(self, address: str, peer: PeerId, timeout: float) -> Link:
        self.dialled.add(peer)
        if address != SILENCE:
            return await self._dial(address, peer, timeout)
        self.now += 1
        self.peak = max(self.peak, self.now)
        try:
            async with asyncio.timeout(timeout):
                await asyncio.Event().wait()
            raise AssertionError
        finally:
            self.now -= 1


async def until_busy(dials: DialRecorder) -> None:
    await until(lambda: dials.now >= MAX_ATTEMPTS, 5)


@pytest.mark.slow
async def test_concurrent_dials_to_unverified_peers_are_limited(members: Members) -> None:
    member = await members.add(BONDING)
    dials = DialRecorder(member.node)
    publish_fake_members(members.world, 200, SILENCE)
    group = member.join()
    await until_busy(dials)
    publish_fake_members(members.world, 50, SILENCE)
    await group.when().online()
    assert dials.peak == MAX_ATTEMPTS
    await group.close()
    assert dials.now == 0


@pytest.mark.slow
async def test_known_peer_is_redialled_despite_many_unverified_peers(members: Members) -> None:
    """A peer that has had a bond does not wait for the search."""
    nodes = [(await members.add(BONDING)).node for _ in range(2)]
    dials = [DialRecorder(node) for node in nodes]
    groups = [member.join() for member in members]
    await bonded(*groups)
    publish_fake_members(members.world, 200, SILENCE)
    await asyncio.gather(*map(until_busy, dials))
    bond = groups[0].bonds().get(nodes[1].peer)
    assert bond is not None
    await bond.close()
    await asyncio.wait_for(bonded(*groups), 2)


@pytest.mark.slow
async def test_new_node_reaches_all_members_through_one_neighbour(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Discovery is connected to one member, which reports its bonds with the others."""
    nodes = [(await members.add(BONDING)).node for _ in range(3)]
    dials = [DialRecorder(node) for node in nodes]
    groups = [member.join() for member in members[:2]]
    await bonded(*groups)
    publish_fake_members(members.world, 1000, SILENCE)
    await asyncio.gather(*map(until_busy, dials[:2]))
    monkeypatch.setattr(nodes[2], "neighbours", lambda: (nodes[0].peer,))
    groups.append(members[2].join())
    await asyncio.wait_for(bonded(*groups), 3)


@pytest.mark.slow
async def test_search_pauses_after_immediate_dial_failures(members: Members) -> None:
    member = await members.add(BONDING)
    dials = DialRecorder(member.node)
    # With more entries, the scan alone would slow the dials down.
    publish_fake_members(members.world, 100, "memory:absent")
    await member.start()
    dials.dialled.clear()
    began = time.monotonic()
    await until(lambda: len(dials.dialled) > 2 * MAX_ATTEMPTS)
    # Some slot has made its third attempt by now, so two delays have passed.
    assert time.monotonic() - began >= 2 * FAILURE_DELAY


async def test_search_keeps_nothing_about_an_entry_that_was_replaced(members: Members) -> None:
    """The catalog limits the bytes of the current entries, so a peer could leave larger ones behind."""
    group = (await members.start(BONDING)).group
    mesh, secret, now = mesh_of(group), SecretKey.generate(), int(time.time() * 1000)
    groups = frozenset({GROUP.group_id})
    entry = PeerEntry(
        network=members.world.network,
        version=PeerVersion(now, now),
        peer=secret.peer,
        groups=groups,
    )
    old = entry.sign(secret)
    mesh._disproved[secret.peer] = old
    mesh._admission._verdicts[secret.peer] = mesh._admission._evaluate(old, time.time())
    members.world.put(entry.revised(now).sign(secret))
    await until(lambda: not mesh._disproved and not mesh._admission._verdicts, 5)
