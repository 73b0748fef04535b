"""Bonds that end in the very turn in which they are formed, or another one is, or the group ends."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from mosaik.groups import Bond
from mosaik.groups.bonds.bond import BondEvent
from mosaik.groups.bonds.wire import PROTOCOL, RepairRequest, bond_codec
from mosaik.groups.runtime.driver import Driver
from mosaik.transport import CloseReason, Link
from tests.groups.bonds.test_bond import GROUP, join, start
from tests.groups.bonds.test_handshake import said
from tests.groups.fakes import KEY, FakeNode, World
from tests.waiting import until


def _ignore(frame: bytes) -> None:
    del frame


def answers(node: FakeNode, then: Callable[[Link], None]) -> list[Link]:
    """A node that is in the group, and whose bonds the test ends; the links on which it was dialled."""
    dialled: list[Link] = []

    def accept(link: Link) -> None:
        def heard(frame: bytes) -> None:
            del frame
            link.on_frame = _ignore
            then(link)

        dialled.append(link)
        link.on_frame = heard

    node._handlers[PROTOCOL] = accept
    node.add_group(GROUP.group_id)
    return dialled


def agree(node: FakeNode, link: Link) -> None:
    """Answers a handshake as a member does."""
    link.send(said(node, link, KEY, node))


async def test_a_member_that_is_lost_in_the_turn_in_which_it_agrees_is_dialled_again(
    world: World,
) -> None:
    node, other = await world.node(), await world.node()

    def leave(link: Link) -> None:
        agree(other, link)
        link.close(CloseReason.TIMEOUT, "planted by the test")

    dialled = answers(other, leave)
    async with join(node):
        await until(lambda: len(dialled) > 3)


async def test_what_was_said_on_a_bond_is_not_heard_after_the_next_one_began(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both dial. The answer, a message, the end of that link and the other handshake come together."""
    other, node = sorted([await world.node(), await world.node()], key=lambda each: each.peer)
    formed, heard = list[Bond](), list[BondEvent]()
    bonded, received = Driver.on_bonded, Driver.on_message

    def note_bond(replica: Driver, bond: Bond) -> None:
        formed.append(bond)
        bonded(replica, bond)

    def note_message(replica: Driver, bond: Bond, message: BondEvent) -> None:
        heard.append(message)
        received(replica, bond, message)

    monkeypatch.setattr(Driver, "on_bonded", note_bond)
    monkeypatch.setattr(Driver, "on_message", note_message)
    links = list[Link]()

    def cross(link: Link) -> None:
        if links:
            agree(other, link)
            link.send(bond_codec.encode(RepairRequest(77)))
            link.close(CloseReason.TIMEOUT, "planted by the test")
            links[0].send(start(other, links.pop()))

    async with join(node) as group:
        await group.when().online()
        links.append(await other.dial(node.transport.address, node.peer, 1.0))
        answers(other, cross)
        await until(lambda: len(formed) > 1)
        await asyncio.sleep(0)  # lets the loop hand on what was read with it
        assert RepairRequest(77) not in heard


async def test_a_group_that_ended_forms_no_bond_any_more(world: World) -> None:
    """The other side has agreed, and the search hears of its end one turn later."""
    node, other = await world.node(), await world.node()
    other._handlers[PROTOCOL] = lambda _: None
    group = join(node)
    await group.when().online()
    mesh = group._running.mesh
    await group.close()
    link = await node.dial(other.transport.address, other.peer, 1.0)
    mesh._form_bond(link, other.entry())
    assert link.closed
    assert not list(mesh.bonds)
