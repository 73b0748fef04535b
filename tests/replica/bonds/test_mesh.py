"""Which link survives when both peers dial, or one dials twice."""

import asyncio

import pytest

from mosaik.errors import DialError
from mosaik.primitives.ids import PeerId
from mosaik.transport import CloseReason, Link
from tests.replica.bonds.bonding import BONDING, GROUP, bonded, closed, dial, start
from tests.support.members import Members
from tests.waiting import leave_time, turns, until


@pytest.mark.slow
async def test_simultaneous_dials_leave_one_bond(members: Members) -> None:
    for _ in range(10):
        trio = [await members.join(BONDING) for _ in range(3)]
        groups = [member.group for member in trio]
        await bonded(*groups)
        await turns()
        for one in trio:
            for two in trio:
                if one is not two:
                    mine = one.group.bonds().get(two.peer)
                    theirs = two.group.bonds().get(one.peer)
                    assert mine is not None
                    assert theirs is not None
                    assert mine.id == theirs.id
        await asyncio.gather(*(group.close() for group in groups))


async def test_incoming_link_is_accepted_while_own_dial_hangs(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The peer can dial out but cannot be dialled. This node's pending dial must not block it."""
    low, high = sorted([await members.add(BONDING) for _ in range(2)], key=lambda it: it.peer)
    dialled = asyncio.Event()

    async def swallowed(address: str, peer: PeerId, timeout: float) -> Link:
        dialled.set()
        await asyncio.sleep(timeout)  # Simulates dropped packets.
        raise DialError("no answer")

    monkeypatch.setattr(low.node, "dial", swallowed)
    groups = [low.join()]
    await groups[0].when().online()
    high.node.add_groups(GROUP.group_id)
    await dialled.wait()
    groups.append(high.join())
    await asyncio.wait_for(bonded(*groups), 2)


async def test_late_dial_is_closed_when_bond_exists(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    low, high = sorted([await members.add(BONDING) for _ in range(2)], key=lambda it: it.peer)
    go, ours = asyncio.Event(), list[Link]()
    dial = low.node.dial

    async def slow(address: str, peer: PeerId, timeout: float) -> Link:
        await go.wait()
        ours.append(await dial(address, peer, timeout))
        return ours[-1]

    monkeypatch.setattr(low.node, "dial", slow)
    groups = [low.join(), high.join()]
    await asyncio.wait_for(bonded(*groups), 2)
    bonds = [groups[0].bonds().get(high.peer), groups[1].bonds().get(low.peer)]
    go.set()
    await until(lambda: ours and ours[0].closed, 2)
    await leave_time(0.05)
    assert [groups[0].bonds().get(high.peer), groups[1].bonds().get(low.peer)] == bonds


async def test_new_link_replaces_bond_older_than_handshake_timeout(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A peer that dials again has lost its end of the bond."""
    member = await members.start(BONDING)
    group = member.group
    outsider, first = await dial(members, member)
    first.send(start(outsider, first))
    await first.receive(1.0)
    second_link = await outsider.dial(member.addresses[0], member.peer, 1.0)
    second_link.send(start(outsider, second_link))
    # The dials may have crossed.
    assert await closed(second_link) == CloseReason.ALREADY_BONDED
    old = group.bonds().get(outsider.peer)
    assert old is not None
    monkeypatch.setattr("mosaik.replica.bonds.mesh.HANDSHAKE_TIMEOUT", 0.0)
    later = await outsider.dial(member.addresses[0], member.peer, 1.0)
    later.send(start(outsider, later))
    await later.receive(1.0)
    assert (await old.terminated()).code == CloseReason.ALREADY_BONDED
    assert group.bonds().get(outsider.peer) is not old
    assert len(group.bonds()) == 1
