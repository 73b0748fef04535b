"""Which link survives when both peers dial, or one dials twice."""

from __future__ import annotations

import asyncio

import pytest

from mosaik.errors import DialError
from mosaik.primitives.ids import PeerId
from mosaik.transport import CloseReason, Link
from tests.replica.bonds.bonding import GROUP, bonded, closed, dial, join, start
from tests.support.fakes import World
from tests.waiting import leave_time, turns, until


@pytest.mark.slow
async def test_simultaneous_dials_leave_one_bond(world: World) -> None:
    for _ in range(10):
        nodes = [await world.node() for _ in range(3)]
        groups = [join(node) for node in nodes]
        await bonded(*groups)
        await turns()
        for one in nodes:
            for two, other in zip(nodes, groups, strict=True):
                if one is not two:
                    mine = groups[nodes.index(one)].bonds().get(two.peer)
                    theirs = other.bonds().get(one.peer)
                    assert mine is not None
                    assert theirs is not None
                    assert mine.id == theirs.id
        await asyncio.gather(*(group.close() for group in groups))


async def test_incoming_link_is_accepted_while_own_dial_hangs(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The peer can dial out but cannot be dialled. This node's pending dial must not block it."""
    low, high = sorted([await world.node(), await world.node()], key=lambda node: node.peer)
    dialled = asyncio.Event()

    async def swallowed(address: str, peer: PeerId, timeout: float) -> Link:
        dialled.set()
        await asyncio.sleep(timeout)  # Simulates dropped packets.
        raise DialError("no answer")

    monkeypatch.setattr(low, "dial", swallowed)
    groups = [join(low)]
    await groups[0].when().online()
    high.add_groups(GROUP.group_id)
    await dialled.wait()
    groups.append(join(high))
    await asyncio.wait_for(bonded(*groups), 2)
    await asyncio.gather(*(group.close() for group in groups))


async def test_late_dial_is_closed_when_bond_exists(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    low, high = sorted([await world.node(), await world.node()], key=lambda node: node.peer)
    go, ours = asyncio.Event(), list[Link]()
    dial = low.dial

    async def slow(address: str, peer: PeerId, timeout: float) -> Link:
        await go.wait()
        ours.append(await dial(address, peer, timeout))
        return ours[-1]

    monkeypatch.setattr(low, "dial", slow)
    groups = [join(low), join(high)]
    await asyncio.wait_for(bonded(*groups), 2)
    bonds = [groups[0].bonds().get(high.peer), groups[1].bonds().get(low.peer)]
    go.set()
    await until(lambda: ours and ours[0].closed, 2)
    await leave_time(0.05)
    assert [groups[0].bonds().get(high.peer), groups[1].bonds().get(low.peer)] == bonds
    await asyncio.gather(*(group.close() for group in groups))


async def test_new_link_replaces_bond_older_than_handshake_timeout(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A peer that dials again has lost its end of the bond."""
    node = await world.node()
    async with join(node) as group:
        await group.when().online()
        outsider, first = await dial(world, node)
        first.send(start(outsider, first))
        await first.receive(1.0)
        second_link = await outsider.dial(node.transport.address, node.peer, 1.0)
        second_link.send(start(outsider, second_link))
        # The dials may have crossed.
        assert await closed(second_link) == CloseReason.ALREADY_BONDED
        old = group.bonds().get(outsider.peer)
        assert old is not None
        monkeypatch.setattr("mosaik.replica.bonds.mesh.HANDSHAKE_TIMEOUT", 0.0)
        later = await outsider.dial(node.transport.address, node.peer, 1.0)
        later.send(start(outsider, later))
        await later.receive(1.0)
        assert (await old.terminated()).code == CloseReason.ALREADY_BONDED
        assert group.bonds().get(outsider.peer) is not old
        assert len(group.bonds()) == 1
