"""The initiator verifies the acceptor, and the acceptor limits half-open handshakes."""

import asyncio
from collections.abc import Callable

import pytest

from mosaik.groups import GroupKey
from mosaik.primitives.peer import SignedPeerEntry
from mosaik.protocol.versions import SUPPORTED
from mosaik.replica.bonds.wire import PROTOCOL, HandshakeEnd, end_codec, start_codec
from mosaik.transport.contract import CloseReason, Link
from tests.replica.bonds.bonding import BONDING, GROUP, closed, dial, handshake_reply
from tests.support.fakes import KEY, FakeNode
from tests.support.members import AnyGroup, Members


class FakeAcceptor:
    """A node that lists the group and replies to every handshake with ``answer``."""

    def __init__(self, node: FakeNode, answer: Callable[[FakeNode, Link], bytes]) -> None:
        self._node = node
        self._answer = answer
        self._tasks: set[asyncio.Task[None]] = set()
        self.code: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        node._handlers[PROTOCOL] = self._accept
        node.add_groups(GROUP.group_id)

    def _accept(self, link: Link) -> None:
        task = asyncio.ensure_future(self._greet(link))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _greet(self, link: Link) -> None:
        start_codec.decode(await link.receive(1.0))
        link.send(self._answer(self._node, link))
        code = await closed(link)
        if not self.code.done():
            self.code.set_result(code)


async def outcome(
    members: Members, answer: Callable[[FakeNode, Link], bytes]
) -> tuple[int, AnyGroup]:
    honest, impostor = await members.add(BONDING), await members.world.node()
    acceptor = FakeAcceptor(impostor, answer)
    group = honest.join()
    return await asyncio.wait_for(acceptor.code, 5), group


async def test_acceptor_without_key_is_refused(members: Members) -> None:
    outsider = GroupKey.generate()
    code, group = await outcome(
        members, lambda node, link: handshake_reply(node, link, outsider, node)
    )
    assert code == CloseReason.INVALID_PROOF
    assert group.bonds().is_empty


async def test_no_signature_is_checked_for_acceptor_without_key(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A peer without the key must not be able to cause expensive work."""
    decoded: list[bytes] = []
    decode = SignedPeerEntry.decode

    def counting(raw: bytes) -> SignedPeerEntry:
        decoded.append(raw)
        return decode(raw)

    monkeypatch.setattr(SignedPeerEntry, "decode", counting)

    def unproven(node: FakeNode, link: Link) -> bytes:
        return end_codec.encode(HandshakeEnd(bytes(32), node.entry().raw, SUPPORTED))

    code, _ = await outcome(members, unproven)
    assert code == CloseReason.INVALID_PROOF
    assert decoded == []


async def test_acceptor_with_entry_of_another_peer_is_refused(members: Members) -> None:
    third = await members.world.node()
    code, group = await outcome(members, lambda node, link: handshake_reply(node, link, KEY, third))
    assert code == CloseReason.INVALID_HANDSHAKE
    assert group.bonds().is_empty


async def test_stalled_handshakes_of_one_peer_do_not_block_others(members: Members) -> None:
    """A peer's new links evict only its own oldest half-open links."""
    member = await members.start(BONDING)
    outsider = await members.world.node()
    links = [await outsider.dial(member.addresses[0], member.peer, 1.0) for _ in range(300)]
    assert await closed(links[0]) == CloseReason.TOO_MANY
    assert not links[-1].closed
    second = (await members.join(BONDING)).group
    while second.bonds().is_empty:
        await second.bonds().changed()


@pytest.mark.slow
async def test_oldest_half_open_link_is_closed_at_total_limit(members: Members) -> None:
    member = await members.start(BONDING)
    links = [link for _ in range(260) for link in [(await dial(members, member))[1]]]
    assert await closed(links[0]) == CloseReason.TOO_MANY
    assert not links[-1].closed
