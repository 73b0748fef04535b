"""Bonds: the acceptor's side of the handshake, messages on a bond, and termination."""

import asyncio
from functools import partial
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest

from mosaik.consensus import Envelope
from mosaik.consensus.messages import AppendEntries, Target, TimeoutNow
from mosaik.errors import DialError, GroupTerminated
from mosaik.groups import Bond, Bonds, GroupKey
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.membership import Replica
from mosaik.replica.bonds.bond import BondTable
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
from tests.replica.bonds.bonding import BONDING, GROUP, bonded, closed, dial, start
from tests.support.fakes import KEY, FakeNode
from tests.support.members import Member, Members
from tests.support.probes import view_of
from tests.waiting import leave_time, until


async def bond_by_hand(members: Members, target: Member) -> tuple[FakeNode, Multiplexer]:
    """Handshake with ``target`` from a new node. The bond is the first stream of the result."""
    outsider, link = await dial(members, target)
    link.send(start(outsider, link))
    await link.receive(1.0)
    return outsider, Multiplexer(link, Mock())


# -- the handshake ----------------------------------------------------------------------------------


async def test_acceptor_replies_with_valid_proof_to_honest_initiator(members: Members) -> None:
    member = await members.start(BONDING)
    group = member.group
    outsider, link = await dial(members, member)
    link.send(start(outsider, link))
    end = end_codec.decode(await link.receive(1.0))
    proof = KEY.proof(
        binding=link.binding,
        initiator=outsider.peer,
        acceptor=member.peer,
        by_initiator=False,
        network=member.node.network_id,
        group=GROUP.group_id,
    )
    assert end.proof == proof
    assert group.bonds().contains_peer(outsider.peer)


async def test_initiator_without_key_is_refused(members: Members) -> None:
    member = await members.start(BONDING)
    group = member.group
    outsider, link = await dial(members, member)
    link.send(start(outsider, link, GroupKey.generate()))
    assert await closed(link) == CloseReason.INVALID_PROOF
    assert group.bonds().is_empty


async def test_proof_replayed_on_another_link_is_refused(members: Members) -> None:
    member = await members.start(BONDING)
    group = member.group
    outsider, first = await dial(members, member)
    overheard = start(outsider, first)
    thief, second = await dial(members, member)
    second.send(overheard)
    assert await closed(second) == CloseReason.INVALID_PROOF
    third = await outsider.dial(member.addresses[0], member.peer, 1.0)
    third.send(overheard)
    assert await closed(third) == CloseReason.INVALID_PROOF
    assert not group.bonds().contains_peer(thief.peer)


async def test_acceptor_proof_sent_by_initiator_is_refused(members: Members) -> None:
    """The proof covers the role, which prevents a reflection attack."""
    member = await members.start(BONDING)
    outsider, link = await dial(members, member)
    reflected = KEY.proof(
        binding=link.binding,
        initiator=outsider.peer,
        acceptor=member.peer,
        by_initiator=False,
        network=member.node.network_id,
        group=GROUP.group_id,
    )
    link.send(start(outsider, link, proof=reflected))
    assert await closed(link) == CloseReason.INVALID_PROOF


async def test_invalid_handshake_closes_link_and_group_keeps_serving(members: Members) -> None:
    other = await members.world.node()
    member = await members.start(BONDING)
    group = member.group
    for garbage in (b"", b"\xff" * 100):
        _, link = await dial(members, member)
        link.send(garbage)
        assert await closed(link) == CloseReason.INVALID_HANDSHAKE
    cases: list[tuple[dict[str, Any], CloseReason]] = [
        ({"network": Digest("x")}, CloseReason.DIFFERENT_NETWORK),
        ({"group": Digest("x")}, CloseReason.GROUP_NOT_FOUND),
        ({"entry": b"no entry"}, CloseReason.INVALID_HANDSHAKE),
        ({"entry": other.entry().raw}, CloseReason.INVALID_HANDSHAKE),
    ]
    for changes, code in cases:
        outsider, link = await dial(members, member)
        link.send(start(outsider, link, **changes))
        assert await closed(link) == code
    assert group.bonds().is_empty
    await group.execute(None)


async def test_stalled_handshake_times_out(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mosaik.replica.bonds.acceptor.HANDSHAKE_TIMEOUT", 0.1)
    member = await members.start(BONDING)
    _, link = await dial(members, member)
    assert await closed(link) == CloseReason.TIMEOUT


async def test_inspect_counts_refused_links_by_reason(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mosaik.replica.bonds.acceptor.HANDSHAKE_TIMEOUT", 0.2)
    member = await members.start(BONDING)
    group = member.group
    assert (await group.inspect()).refused == {}
    outsider, link = await dial(members, member)
    link.send(start(outsider, link, GroupKey.generate()))
    assert await closed(link) == CloseReason.INVALID_PROOF
    outsider, link = await dial(members, member)
    link.send(start(outsider, link, group=Digest("another")))
    assert await closed(link) == CloseReason.GROUP_NOT_FOUND
    _, link = await dial(members, member)
    link.send(b"nonsense")
    assert await closed(link) == CloseReason.INVALID_HANDSHAKE
    _, link = await dial(members, member)
    assert await closed(link) == CloseReason.TIMEOUT
    names = ("INVALID_PROOF", "GROUP_NOT_FOUND", "INVALID_HANDSHAKE", "TIMEOUT")
    assert (await group.inspect()).refused == dict.fromkeys(names, 1)


async def test_mesh_tries_next_address_after_unexpected_dial_error(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, other = [(await members.add(BONDING)).node for _ in range(2)]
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
    groups = [member.join() for member in members]
    await asyncio.wait_for(bonded(*groups), 5)


# -- messages ---------------------------------------------------------------------------------------


async def test_bond_ends_when_peer_forges_sender(members: Members) -> None:
    member = await members.start(BONDING)
    _, streams = await bond_by_hand(members, member)
    link = streams.first
    liar = Replica(member.peer, bytes(16), 0)
    envelope = Envelope(bytes(32), liar, Target(b"", 0), TimeoutNow(1))
    link.send(bond_codec.encode(Raft(envelope)))
    assert await closed(link) == CloseReason.PROTOCOL_VIOLATION


async def test_bond_ends_on_undecodable_frame(members: Members) -> None:
    member = await members.start(BONDING)
    group = member.group
    for garbage in (b"", b"\x00", b"\x93\x63\x01\x02", b"\xff" * 50):
        _, streams = await bond_by_hand(members, member)
        link = streams.first
        link.send(garbage)
        assert await closed(link) == CloseReason.PROTOCOL_VIOLATION
    await group.execute(None)


async def test_entry_update_is_taken_only_for_the_peer_itself(members: Members) -> None:
    member = await members.start(BONDING)
    group = member.group
    outsider, streams = await bond_by_hand(members, member)
    bond = group.bonds().get(outsider.peer)
    assert bond is not None
    outsider.add_groups(Digest("mine"))
    streams.send_control(control_codec.encode(EntryUpdate(outsider.entry().raw)))
    await until(lambda: Digest("mine") in bond.peer().entry.groups)
    victim = await members.world.node()
    streams.send_control(control_codec.encode(EntryUpdate(victim.entry().raw)))
    assert await closed(streams.first) == CloseReason.PROTOCOL_VIOLATION
    assert bond.peer().entry.peer == outsider.peer


async def test_leader_accepts_forward_only_for_its_term_and_cluster(members: Members) -> None:
    member = await members.start(BONDING)
    group = member.group
    _, streams = await bond_by_hand(members, member)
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


async def test_entry_in_bond_formed_message_enters_catalog(members: Members) -> None:
    """Members learn of each other through bonds as well as through discovery."""
    member = await members.start(BONDING)
    _, streams = await bond_by_hand(members, member)
    third = await members.world.node()
    third.add_groups(GROUP.group_id)
    members.world.entries.pop(third.peer)
    streams.send_control(control_codec.encode(BondFormed(third.entry().raw)))
    await until(lambda: third.peer in members.world.entries)


# -- termination ------------------------------------------------------------------------------------


async def test_bond_with_silent_peer_times_out_and_is_reestablished(members: Members) -> None:
    one, other = [await members.join(BONDING) for _ in range(2)]
    await bonded(*members.groups)
    bond = one.group.bonds().get(other.peer)
    assert isinstance(bond, Bond)
    members.world.hub.separate(one.peer, other.peer)
    ending = await asyncio.wait_for(bond.terminated(), 5)
    assert (ending.code, ending.died) == (CloseReason.TIMEOUT, False)
    assert bond.is_terminated
    members.world.hub.heal()
    await bonded(*members.groups)


async def test_termination_reports_died_when_peer_crashes(members: Members) -> None:
    one, other = [await members.join(BONDING) for _ in range(2)]
    await bonded(*members.groups)
    bond = one.group.bonds().get(other.peer)
    assert bond is not None
    other.node.crash()
    assert (await asyncio.wait_for(bond.terminated(), 1)).died


async def test_termination_is_graceful_when_peer_closes_group(members: Members) -> None:
    one, other = [await members.join(BONDING) for _ in range(2)]
    await bonded(*members.groups)
    bond = one.group.bonds().get(other.peer)
    assert bond is not None
    await other.group.close()
    ending = await asyncio.wait_for(bond.terminated(), 1)
    assert (ending.code, ending.died) == (CloseReason.GRACEFUL_SHUTDOWN, True)
    assert GROUP.group_id not in other.node.entry().entry.groups
    await one.group.close()
    with pytest.raises(GroupTerminated):
        await one.group.bonds().changed()


@pytest.mark.slow
async def test_redial_backs_off_when_bonds_end_early(members: Members) -> None:
    """This happens, for example, with a peer of an incompatible version."""
    one, _ = [await members.join(BONDING) for _ in range(2)]
    await bonded(*members.groups)
    formed = 0
    until = asyncio.get_running_loop().time() + 1.5
    while asyncio.get_running_loop().time() < until:
        for bond in one.group.bonds():
            formed += 1
            bond.close()
        await leave_time(0.005)
    assert 2 < formed < 20


def has_another(bonds: Bonds, old: Bond) -> bool:
    return bonds.get(old.remote) not in (None, old)


@pytest.mark.slow
async def test_redial_does_not_back_off_after_stable_bond(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mosaik.replica.bonds.mesh._STABLE_AGE", 0.0)
    one, other = [await members.join(BONDING) for _ in range(2)]
    await bonded(*members.groups)
    started = asyncio.get_running_loop().time()
    for _ in range(10):
        bond = one.group.bonds().get(other.peer)
        assert bond is not None
        await bond.close()
        await until(partial(has_another, one.group.bonds(), bond), 5)
    assert asyncio.get_running_loop().time() - started < 3


async def test_bond_closed_by_application_is_reestablished(members: Members) -> None:
    one, other = [await members.join(BONDING) for _ in range(2)]
    await bonded(*members.groups)
    bond = one.group.bonds().get(other.peer)
    assert bond is not None
    await bond.close()
    await bonded(*members.groups)
    assert one.group.bonds().get(other.peer) is not bond
    assert [each.remote for each in one.group.bonds()] == [other.peer]


@pytest.mark.parametrize(
    ("entries", "commit_index", "flushes"), [(b"entry", 6, 1), (b"entry", 5, 0), (b"", 6, 0)]
)
async def test_bond_is_flushed_once_only_if_it_carries_committed_entries(
    entries: bytes, commit_index: int, flushes: int
) -> None:
    bonds, bond = BondTable(), Mock(remote=b"peer")
    bonds.add(bond)
    body = AppendEntries(1, LogId(1, 5, 0), entries, commit_index, 0)
    bonds.send([Mock(peer=b"peer", envelope=Mock(body=body))] * 2)
    assert bond.flush.call_count == flushes
