"""Bonds that end in the same turn in which a bond is formed or the group ends."""

import asyncio
from collections.abc import Callable

import pytest

from mosaik.protocol.versions import SUPPORTED
from mosaik.replica.bonds.bond import Bond, BondEvent
from mosaik.replica.bonds.mesh import HANDSHAKE_TIMEOUT
from mosaik.replica.bonds.wire import PROTOCOL, HandshakeEnd, RepairRequest, bond_codec
from mosaik.replica.driver import Driver
from mosaik.transport import CloseReason, Link
from mosaik.transport.multiplex import HEADER, WHOLE
from tests.replica.bonds.bonding import BONDING, GROUP, handshake_reply, start
from tests.support.fakes import KEY, FakeNode
from tests.support.members import Members
from tests.support.probes import mesh_of
from tests.waiting import until


def _ignore(frame: bytes) -> None:
    del frame


def serve_handshakes(node: FakeNode, then: Callable[[Link], None]) -> list[Link]:
    """Make ``node`` list the group and call ``then`` on each handshake. Return its incoming links."""
    dialled: list[Link] = []

    def accept(link: Link) -> None:
        def on_frame(frame: bytes) -> None:
            del frame
            link.on_frame = _ignore
            then(link)

        dialled.append(link)
        link.on_frame = on_frame

    node._handlers[PROTOCOL] = accept
    node.add_groups(GROUP.group_id)
    return dialled


def agree(node: FakeNode, link: Link) -> None:
    """Reply to a handshake as a member does."""
    link.send(handshake_reply(node, link, KEY, node))


@pytest.mark.slow
async def test_peer_is_redialled_when_bond_ends_in_turn_of_its_handshake(members: Members) -> None:
    member, other = await members.add(BONDING), await members.world.node()

    def leave(link: Link) -> None:
        agree(other, link)
        link.close(CloseReason.TIMEOUT, "planted by the test")

    dialled = serve_handshakes(other, leave)
    member.join()
    await until(lambda: len(dialled) > 3)


async def test_message_on_replaced_bond_is_dropped(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both sides dial. A reply, a message, that link's end and the other handshake arrive together."""
    other, node = sorted(
        [await members.world.node(), await members.world.node()], key=lambda each: each.peer
    )
    formed, messages = list[Bond](), list[BondEvent]()
    on_bonded, on_message = Driver.on_bonded, Driver.on_message

    def note_bond(driver: Driver, bond: Bond) -> None:
        formed.append(bond)
        bond.formed_at -= HANDSHAKE_TIMEOUT  # A younger bond would not be replaced.
        on_bonded(driver, bond)

    def note_message(driver: Driver, bond: Bond, message: BondEvent) -> None:
        messages.append(message)
        on_message(driver, bond, message)

    monkeypatch.setattr(Driver, "on_bonded", note_bond)
    monkeypatch.setattr(Driver, "on_message", note_message)
    links = list[Link]()

    def cross(link: Link) -> None:
        if links:
            agree(other, link)
            link.send(HEADER.pack(WHOLE, 1) + bond_codec.encode(RepairRequest(77)))
            link.close(CloseReason.TIMEOUT, "planted by the test")
            links[0].send(start(other, links.pop()))

    await members.start(BONDING, host=node)
    links.append(await other.dial(node.transport.address, node.peer, 1.0))
    serve_handshakes(other, cross)
    await until(lambda: len(formed) > 1)
    await asyncio.sleep(0)  # Let the loop deliver the rest of that read.
    assert RepairRequest(77) not in messages


async def test_stopped_mesh_forms_no_bond(members: Members) -> None:
    """The handshake completes one turn before the search is cancelled."""
    member, other = await members.add(BONDING), await members.world.node()
    other._handlers[PROTOCOL] = lambda _: None
    group = await member.start()
    mesh = mesh_of(group)
    await group.close()
    link = await member.node.dial(other.transport.address, other.peer, 1.0)
    mesh._form_bond(link, other.entry(), 3, HandshakeEnd(bytes(32), b"", SUPPORTED))
    assert link.closed
    assert not list(mesh.bonds)
