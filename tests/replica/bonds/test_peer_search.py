"""Members still bond when many unverified peers list the group."""

from __future__ import annotations

import asyncio
import time

import pytest

from mosaik.primitives.ids import PeerId
from mosaik.primitives.peer import PeerEntry, PeerVersion, SecretKey
from mosaik.replica.bonds.dialer import FAILURE_DELAY, MAX_ATTEMPTS
from mosaik.transport import Link
from tests.replica.bonds.bonding import GROUP, AnyGroup, bonded, join
from tests.replica.bonds.fake_members import publish_fake_members
from tests.support.fakes import FakeNode, World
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


async def close(*groups: AnyGroup) -> None:
    await asyncio.gather(*(group.close() for group in groups))


@pytest.mark.slow
async def test_concurrent_dials_to_unverified_peers_are_limited(world: World) -> None:
    node = await world.node()
    dials = DialRecorder(node)
    publish_fake_members(world, 200, SILENCE)
    group = join(node)
    await until_busy(dials)
    publish_fake_members(world, 50, SILENCE)
    await group.when().online()
    assert dials.peak == MAX_ATTEMPTS
    await close(group)
    assert dials.now == 0


@pytest.mark.slow
async def test_known_peer_is_redialled_despite_many_unverified_peers(world: World) -> None:
    """A peer that has had a bond does not wait for the search."""
    nodes = [await world.node(), await world.node()]
    dials = [DialRecorder(node) for node in nodes]
    groups = [join(node) for node in nodes]
    await bonded(*groups)
    publish_fake_members(world, 200, SILENCE)
    await asyncio.gather(*map(until_busy, dials))
    bond = groups[0].bonds().get(nodes[1].peer)
    assert bond is not None
    await bond.close()
    await asyncio.wait_for(bonded(*groups), 2)
    await close(*groups)


@pytest.mark.slow
async def test_new_node_reaches_all_members_through_one_neighbour(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Discovery is connected to one member, which reports its bonds with the others."""
    nodes = [await world.node() for _ in range(3)]
    dials = [DialRecorder(node) for node in nodes]
    groups = [join(node) for node in nodes[:2]]
    await bonded(*groups)
    publish_fake_members(world, 1000, SILENCE)
    await asyncio.gather(*map(until_busy, dials[:2]))
    monkeypatch.setattr(nodes[2], "neighbours", lambda: (nodes[0].peer,))
    groups.append(join(nodes[2]))
    await asyncio.wait_for(bonded(*groups), 3)
    await close(*groups)


@pytest.mark.slow
async def test_search_pauses_after_immediate_dial_failures(world: World) -> None:
    node = await world.node()
    dials = DialRecorder(node)
    # With more entries, the scan alone would slow the dials down.
    publish_fake_members(world, 100, "memory:absent")
    async with join(node) as group:
        await group.when().online()
        dials.dialled.clear()
        began = time.monotonic()
        await until(lambda: len(dials.dialled) > 2 * MAX_ATTEMPTS)
        # Some slot has made its third attempt by now, so two delays have passed.
        assert time.monotonic() - began >= 2 * FAILURE_DELAY


async def test_search_keeps_nothing_about_an_entry_that_was_replaced(world: World) -> None:
    """The catalog limits the bytes of the current entries, so a peer could leave larger ones behind."""
    group = join(await world.node())
    await group.when().online()
    mesh, secret, now = mesh_of(group), SecretKey.generate(), int(time.time() * 1000)
    groups = frozenset({GROUP.group_id})
    entry = PeerEntry(
        network=world.network, version=PeerVersion(now, now), peer=secret.peer, groups=groups
    )
    old = entry.sign(secret)
    mesh._disproved[secret.peer] = old
    mesh._admission._verdicts[secret.peer] = mesh._admission._evaluate(old, time.time())
    world.put(entry.revised(now).sign(secret))
    await until(lambda: not mesh._disproved and not mesh._admission._verdicts, 5)
    await close(group)
