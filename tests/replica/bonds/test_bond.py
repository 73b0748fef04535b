"""Bonds: the acceptor's side of the handshake, messages on a bond, and termination."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest

from mosaik.consensus import Envelope
from mosaik.consensus.messages import Target, TimeoutNow
from mosaik.errors import DialError, GroupTerminated
from mosaik.groups import Bond, Bonds, GroupKey
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.membership import Replica
from mosaik.replica.bonds.handshake import Handshake
from mosaik.replica.bonds.wire import (
    BondFormed,
    EntryUpdate,
    Forward,
    ForwardAccepted,
    ForwardRefused,
    Raft,
    bond_codec,
    control_codec,
    end_codec,
)
from mosaik.transport import CloseReason, Link
from mosaik.transport.multiplex import Multiplexer
from tests.replica.bonds.bonding import GROUP, bonded, closed, dial, join, start
from tests.support.fakes import KEY, FakeNode, World
from tests.support.probes import view_of
from tests.waiting import leave_time, until


async def bond_by_hand(world: World, target: FakeNode) -> tuple[FakeNode, Multiplexer]:
    """Handshake with ``target`` from a new node. The bond is the first stream of the result."""
    outsider, link = await dial(world, target)
    link.send(start(outsider, link))
    await link.receive(1.0)
    return outsider, Multiplexer(link, Mock())


# -- the handshake ----------------------------------------------------------------------------------


async def test_acceptor_replies_with_valid_proof_to_honest_initiator(world: World) -> None:
    node = await world.node()
    async with join(node) as group:
        await group.when().online()
        outsider, link = await dial(world, node)
        link.send(start(outsider, link))
        end = end_codec.decode(await link.receive(1.0))
        proof = KEY.proof(
            binding=link.binding,
            initiator=outsider.peer,
            acceptor=node.peer,
            by_initiator=False,
            network=node.network_id,
            group=GROUP.group_id,
        )
        assert end.proof == proof
        assert group.bonds().contains_peer(outsider.peer)


async def test_initiator_without_key_is_refused(world: World) -> None:
    node = await world.node()
    async with join(node) as group:
        await group.when().online()
        outsider, link = await dial(world, node)
        link.send(start(outsider, link, GroupKey.generate()))
        assert await closed(link) == CloseReason.INVALID_PROOF
        assert group.bonds().is_empty


async def test_planted_bug_without_proof_check_admits_initiator_without_key(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def accept_all(*args: Any, **more: Any) -> None:
        """Check nothing."""

    monkeypatch.setattr(Handshake, "check", accept_all)
    node = await world.node()
    async with join(node) as group:
        await group.when().online()
        outsider, link = await dial(world, node)
        link.send(start(outsider, link, GroupKey.generate()))
        await link.receive(1.0)
        assert group.bonds().contains_peer(outsider.peer)


async def test_proof_replayed_on_another_link_is_refused(world: World) -> None:
    node = await world.node()
    async with join(node) as group:
        await group.when().online()
        outsider, first = await dial(world, node)
        overheard = start(outsider, first)
        thief, second = await dial(world, node)
        second.send(overheard)
        assert await closed(second) == CloseReason.INVALID_PROOF
        third = await outsider.dial(node.transport.address, node.peer, 1.0)
        third.send(overheard)
        assert await closed(third) == CloseReason.INVALID_PROOF
        assert not group.bonds().contains_peer(thief.peer)


async def test_acceptor_proof_sent_by_initiator_is_refused(world: World) -> None:
    """The proof covers the role, which prevents a reflection attack."""
    node = await world.node()
    async with join(node) as group:
        await group.when().online()
        outsider, link = await dial(world, node)
        reflected = KEY.proof(
            binding=link.binding,
            initiator=outsider.peer,
            acceptor=node.peer,
            by_initiator=False,
            network=node.network_id,
            group=GROUP.group_id,
        )
        link.send(start(outsider, link, proof=reflected))
        assert await closed(link) == CloseReason.INVALID_PROOF


async def test_invalid_handshake_closes_link_and_group_keeps_serving(world: World) -> None:
    node, other = await world.node(), await world.node()
    async with join(node) as group:
        await group.when().online()
        for garbage in (b"", b"\xff" * 100):
            _, link = await dial(world, node)
            link.send(garbage)
            assert await closed(link) == CloseReason.INVALID_HANDSHAKE
        cases: list[tuple[dict[str, Any], CloseReason]] = [
            ({"network": Digest("x")}, CloseReason.DIFFERENT_NETWORK),
            ({"group": Digest("x")}, CloseReason.GROUP_NOT_FOUND),
            ({"entry": b"no entry"}, CloseReason.INVALID_HANDSHAKE),
            ({"entry": other.entry().raw}, CloseReason.INVALID_HANDSHAKE),
        ]
        for changes, code in cases:
            outsider, link = await dial(world, node)
            link.send(start(outsider, link, **changes))
            assert await closed(link) == code
        assert group.bonds().is_empty
        await group.execute(None)


async def test_stalled_handshake_times_out(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mosaik.replica.bonds.acceptor.HANDSHAKE_TIMEOUT", 0.1)
    node = await world.node()
    async with join(node) as group:
        await group.when().online()
        _, link = await dial(world, node)
        assert await closed(link) == CloseReason.TIMEOUT


async def test_inspect_counts_refused_links_by_reason(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mosaik.replica.bonds.acceptor.HANDSHAKE_TIMEOUT", 0.2)
    node = await world.node()
    async with join(node) as group:
        await group.when().online()
        assert (await group.inspect()).refused == {}
        outsider, link = await dial(world, node)
        link.send(start(outsider, link, GroupKey.generate()))
        assert await closed(link) == CloseReason.INVALID_PROOF
        outsider, link = await dial(world, node)
        link.send(start(outsider, link, group=Digest("another")))
        assert await closed(link) == CloseReason.GROUP_NOT_FOUND
        _, link = await dial(world, node)
        link.send(b"nonsense")
        assert await closed(link) == CloseReason.INVALID_HANDSHAKE
        _, link = await dial(world, node)
        assert await closed(link) == CloseReason.TIMEOUT
        names = ("INVALID_PROOF", "GROUP_NOT_FOUND", "INVALID_HANDSHAKE", "TIMEOUT")
        assert (await group.inspect()).refused == dict.fromkeys(names, 1)


async def test_mesh_tries_next_address_after_unexpected_dial_error(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, other = await world.node(), await world.node()
    other._entry = msgspec.structs.replace(
        other._entry, addresses=("a typo", *other.transport.addresses)
    )
    dial = one.dial

    async def picky(address: str, peer: PeerId, timeout: float) -> Link:
        if address == "a typo":
            raise UnicodeError("a label is empty")
        return await dial(address, peer, timeout)

    async def never(address: str, peer: PeerId, timeout: float) -> Link:
        raise DialError("this node only listens")

    monkeypatch.setattr(one, "dial", picky)
    monkeypatch.setattr(other, "dial", never)
    groups = [join(one), join(other)]
    await asyncio.wait_for(bonded(*groups), 5)
    await asyncio.gather(*(group.close() for group in groups))


# -- messages ---------------------------------------------------------------------------------------


async def test_bond_ends_when_peer_forges_sender(world: World) -> None:
    node = await world.node()
    async with join(node) as group:
        await group.when().online()
        _, streams = await bond_by_hand(world, node)
        link = streams.first
        liar = Replica(node.peer, bytes(16), 0)
        envelope = Envelope(bytes(32), liar, Target(b"", 0), TimeoutNow(1))
        link.send(bond_codec.encode(Raft(envelope)))
        assert await closed(link) == CloseReason.PROTOCOL_VIOLATION


async def test_bond_ends_on_undecodable_frame(world: World) -> None:
    node = await world.node()
    async with join(node) as group:
        await group.when().online()
        for garbage in (b"", b"\x00", b"\x93\x63\x01\x02", b"\xff" * 50):
            _, streams = await bond_by_hand(world, node)
            link = streams.first
            link.send(garbage)
            assert await closed(link) == CloseReason.PROTOCOL_VIOLATION
        await group.execute(None)


async def test_entry_update_is_taken_only_for_the_peer_itself(world: World) -> None:
    node = await world.node()
    async with join(node) as group:
        await group.when().online()
        outsider, streams = await bond_by_hand(world, node)
        bond = group.bonds().get(outsider.peer)
        assert bond is not None
        outsider.add_groups(Digest("mine"))
        streams.send_control(control_codec.encode(EntryUpdate(outsider.entry().raw)))
        await until(lambda: Digest("mine") in bond.peer().entry.groups)
        victim = await world.node()
        streams.send_control(control_codec.encode(EntryUpdate(victim.entry().raw)))
        assert await closed(streams.first) == CloseReason.PROTOCOL_VIOLATION
        assert bond.peer().entry.peer == outsider.peer


async def test_leader_accepts_forward_only_for_its_term_and_cluster(
    world: World,
) -> None:
    node = await world.node()
    async with join(node) as group:
        await group.when().online()
        _, streams = await bond_by_hand(world, node)
        link = streams.first
        term, view = group.log_position.term, view_of(group)
        assert view is not None

        async def answer() -> Any:
            while True:
                message = bond_codec.decode(await link.receive(1.0))
                if isinstance(message, ForwardAccepted | ForwardRefused):
                    return message

        link.send(bond_codec.encode(Forward(7, view.cluster_id, term, (b"\xc0", b"\xc0"))))
        accepted = await answer()
        assert isinstance(accepted, ForwardAccepted)
        assert (accepted.token, accepted.term) == (7, term)
        for cluster_id, named in ((view.cluster_id, term - 1), (bytes(32), term)):
            link.send(bond_codec.encode(Forward(8, cluster_id, named, (b"\xc0",))))
            assert isinstance(await answer(), ForwardRefused)
        await group.when().committed().reaches(accepted.first + 1)


async def test_entry_in_bond_formed_message_enters_catalog(world: World) -> None:
    """Members learn of each other through bonds as well as through discovery."""
    node = await world.node()
    async with join(node) as group:
        await group.when().online()
        _, streams = await bond_by_hand(world, node)
        third = await world.node()
        third.add_groups(GROUP.group_id)
        world.entries.pop(third.peer)
        streams.send_control(control_codec.encode(BondFormed(third.entry().raw)))
        await until(lambda: third.peer in world.entries)


# -- termination ------------------------------------------------------------------------------------


async def test_bond_with_silent_peer_times_out_and_is_reestablished(world: World) -> None:
    nodes = [await world.node(), await world.node()]
    groups = [join(node) for node in nodes]
    await bonded(*groups)
    bond = groups[0].bonds().get(nodes[1].peer)
    assert isinstance(bond, Bond)
    world.hub.separate(nodes[0].peer, nodes[1].peer)
    ending = await asyncio.wait_for(bond.terminated(), 5)
    assert (ending.code, ending.died) == (CloseReason.TIMEOUT, False)
    assert bond.is_terminated
    world.hub.heal()
    await bonded(*groups)
    await asyncio.gather(*(group.close() for group in groups))


async def test_termination_reports_died_when_peer_crashes(world: World) -> None:
    nodes = [await world.node(), await world.node()]
    groups = [join(node) for node in nodes]
    await bonded(*groups)
    bond = groups[0].bonds().get(nodes[1].peer)
    assert bond is not None
    nodes[1].crash()
    assert (await asyncio.wait_for(bond.terminated(), 1)).died
    await asyncio.gather(*(group.close() for group in groups))


async def test_termination_is_graceful_when_peer_closes_group(world: World) -> None:
    nodes = [await world.node(), await world.node()]
    groups = [join(node) for node in nodes]
    await bonded(*groups)
    bond = groups[0].bonds().get(nodes[1].peer)
    assert bond is not None
    await groups[1].close()
    ending = await asyncio.wait_for(bond.terminated(), 1)
    assert (ending.code, ending.died) == (CloseReason.GRACEFUL_SHUTDOWN, True)
    assert GROUP.group_id not in nodes[1].entry().entry.groups
    await groups[0].close()
    with pytest.raises(GroupTerminated):
        await groups[0].bonds().changed()


@pytest.mark.slow
async def test_redial_backs_off_when_bonds_end_early(world: World) -> None:
    """This happens, for example, with a peer of an incompatible version."""
    nodes = [await world.node(), await world.node()]
    groups = [join(node) for node in nodes]
    await bonded(*groups)
    formed = 0
    until = asyncio.get_running_loop().time() + 1.5
    while asyncio.get_running_loop().time() < until:
        for bond in groups[0].bonds():
            formed += 1
            bond.close()
        await leave_time(0.005)
    assert 2 < formed < 20
    await asyncio.gather(*(group.close() for group in groups))


def has_another(bonds: Bonds, old: Bond) -> bool:
    return bonds.get(old.remote) not in (None, old)


@pytest.mark.slow
async def test_redial_does_not_back_off_after_stable_bond(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mosaik.replica.bonds.mesh._STABLE_AGE", 0.0)
    nodes = [await world.node(), await world.node()]
    groups = [join(node) for node in nodes]
    await bonded(*groups)
    started = asyncio.get_running_loop().time()
    for _ in range(10):
        bond = groups[0].bonds().get(nodes[1].peer)
        assert bond is not None
        await bond.close()
        await until(partial(has_another, groups[0].bonds(), bond), 5)
    assert asyncio.get_running_loop().time() - started < 3
    await asyncio.gather(*(group.close() for group in groups))


async def test_bond_closed_by_application_is_reestablished(world: World) -> None:
    nodes = [await world.node(), await world.node()]
    groups = [join(node) for node in nodes]
    await bonded(*groups)
    bond = groups[0].bonds().get(nodes[1].peer)
    assert bond is not None
    await bond.close()
    await bonded(*groups)
    assert groups[0].bonds().get(nodes[1].peer) is not bond
    assert [each.remote for each in groups[0].bonds()] == [nodes[1].peer]
    await asyncio.gather(*(group.close() for group in groups))
