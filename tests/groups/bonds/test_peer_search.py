"""A crowd of strangers says that it is in the group: members find each other all the same."""

from __future__ import annotations

import asyncio
import time

import pytest

from mosaik.groups.bonds.dialer import FAILURE_DELAY, MAX_ATTEMPTS
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import PeerEntry, PeerVersion, SecretKey
from mosaik.primitives.ticket import Ticket
from mosaik.transport import Link
from tests.groups.bonds.test_bond import GROUP, AnyGroup, bonded, join
from tests.groups.fakes import FakeNode, World
from tests.waiting import until

pytestmark = pytest.mark.usefixtures("short_claim_timeout")

#: An address where somebody takes connections and says nothing.
SILENCE = "memory: silence"


class Patient:
    """Dials as its node does, except that the silent address takes all the time that there is."""

    def __init__(self, node: FakeNode) -> None:
        self.now = 0
        self.most = 0
        self.dialled: set[PeerId] = set()
        self._dial = node.dial
        node.dial = self.dial  # type: ignore[method-assign]  # it watches what the node dials

    async def dial(self, address: str, peer: PeerId, timeout: float) -> Link:
        self.dialled.add(peer)
        if address != SILENCE:
            return await self._dial(address, peer, timeout)
        self.now += 1
        self.most = max(self.most, self.now)
        try:
            async with asyncio.timeout(timeout):
                await asyncio.Event().wait()
            raise AssertionError
        finally:
            self.now -= 1


def crowd(
    world: World,
    size: int,
    *addresses: str,
    group: Digest = GROUP.group_id,
    tickets: tuple[Ticket, ...] = (),
) -> None:
    """So many keys, each of which lists the group."""
    now = int(time.time() * 1000)
    for _ in range(size):
        secret = SecretKey.generate()
        entry = PeerEntry(
            network=world.network,
            version=PeerVersion(now, now),
            peer=secret.peer,
            addresses=addresses,
            groups=frozenset({group}),
            tickets=tickets,
        )
        world.put(entry.sign(secret))


async def until_busy(dials: Patient) -> None:
    await until(lambda: dials.now >= MAX_ATTEMPTS, 5)


async def close(*groups: AnyGroup) -> None:
    await asyncio.gather(*(group.close() for group in groups))


async def test_strangers_are_dialled_a_few_at_a_time(world: World) -> None:
    node = await world.node()
    dials = Patient(node)
    crowd(world, 200, SILENCE)
    group = join(node)
    await until_busy(dials)
    crowd(world, 50, SILENCE)
    await group.when().online()
    assert dials.most == MAX_ATTEMPTS
    await close(group)
    assert dials.now == 0


async def test_a_member_is_found_again_however_many_strangers_there_are(world: World) -> None:
    """It does not wait for a turn: it had a bond."""
    nodes = [await world.node(), await world.node()]
    dials = [Patient(node) for node in nodes]
    groups = [join(node) for node in nodes]
    await bonded(*groups)
    crowd(world, 200, SILENCE)
    await asyncio.gather(*map(until_busy, dials))
    bond = groups[0].bonds().get(nodes[1].peer)
    assert bond is not None
    await bond.close()
    await asyncio.wait_for(bonded(*groups), 2)
    await close(*groups)


async def test_who_comes_through_one_member_finds_them_all(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Discovery has a link with that one, who has bonds with the others."""
    nodes = [await world.node() for _ in range(3)]
    dials = [Patient(node) for node in nodes]
    groups = [join(node) for node in nodes[:2]]
    await bonded(*groups)
    crowd(world, 1000, SILENCE)
    await asyncio.gather(*map(until_busy, dials[:2]))
    monkeypatch.setattr(nodes[2], "neighbours", lambda: (nodes[0].peer,))
    groups.append(join(nodes[2]))
    await asyncio.wait_for(bonded(*groups), 3)
    await close(*groups)


async def test_quick_refusals_are_not_dialled_as_fast_as_the_machine_can(world: World) -> None:
    node = await world.node()
    dials = Patient(node)
    crowd(
        world, 100, "memory:nobody"
    )  # more would take so long to look through that nobody is dialled fast
    async with join(node) as group:
        await group.when().online()
        dials.dialled.clear()
        began = time.monotonic()
        await until(lambda: len(dials.dialled) > 2 * MAX_ATTEMPTS)
        # Somebody had the third turn of a row then, so that two rests have passed.
        assert time.monotonic() - began >= 2 * FAILURE_DELAY
