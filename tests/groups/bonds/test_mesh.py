"""Both sides may dial, and more than once: which link stays."""

from __future__ import annotations

import asyncio

import pytest

from mosaik.errors import DialError
from mosaik.primitives.ids import PeerId
from mosaik.transport import CloseReason, Link
from tests.groups.bonds.test_bond import GROUP, bonded, closed, dial, join, start
from tests.groups.fakes import World
from tests.waiting import leave_time, turns, until


async def test_when_both_dial_at_once_one_link_stays(world: World) -> None:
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


async def test_a_peer_whose_address_swallows_packets_gets_in_at_once(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It can dial though it cannot be dialled. A dial that waits for nothing must not keep it out."""
    low, high = sorted([await world.node(), await world.node()], key=lambda node: node.peer)
    dialled = asyncio.Event()

    async def swallowed(address: str, peer: PeerId, timeout: float) -> Link:
        dialled.set()
        await asyncio.sleep(timeout)  # as a dial that nobody answers
        raise DialError("no answer")

    monkeypatch.setattr(low, "dial", swallowed)
    groups = [join(low)]
    await groups[0].when().online()
    high.add_group(GROUP.group_id)
    await dialled.wait()
    groups.append(join(high))
    await asyncio.wait_for(bonded(*groups), 2)
    await asyncio.gather(*(group.close() for group in groups))


async def test_a_dial_that_is_answered_late_gives_way_to_the_bond_there_is(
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


async def test_a_peer_that_lost_its_end_gets_a_new_bond(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It would not dial if it were bonded, so an older bond of ours gives way."""
    node = await world.node()
    async with join(node) as group:
        await group.when().online()
        stranger, first = await dial(world, node)
        first.send(start(stranger, first))
        await first.receive(1.0)
        again = await stranger.dial(node.transport.address, node.peer, 1.0)
        again.send(start(stranger, again))
        assert await closed(again) == CloseReason.ALREADY_BONDED  # it may be our own dial crossing
        old = group.bonds().get(stranger.peer)
        assert old is not None
        monkeypatch.setattr("mosaik.groups.bonds.mesh.HANDSHAKE_TIMEOUT", 0.0)
        later = await stranger.dial(node.transport.address, node.peer, 1.0)
        later.send(start(stranger, later))
        await later.receive(1.0)
        assert (await old.terminated()).code == CloseReason.ALREADY_BONDED
        assert group.bonds().get(stranger.peer) is not old
        assert len(group.bonds()) == 1
