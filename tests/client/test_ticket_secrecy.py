"""A client sends only well-formed tickets, and only to a member that has proved the group key."""

import logging
from contextlib import suppress
from itertools import cycle
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from mosaik import GroupKey
from mosaik.client.settings import _TicketReader
from mosaik.errors import DialError, InvalidTicket, WrongKey
from mosaik.machines import Counter
from mosaik.primitives.peer import SecretKey, SignedPeerEntry
from mosaik.protocol.clients.wire import Hello
from mosaik.services.server import acceptor
from mosaik.services.server.acceptor import ClientAcceptor
from mosaik.services.server.admission import Pass
from mosaik.tickets import Jwt, JwtTicketBuilder
from mosaik.transport.contract import Link
from mosaik.transport.memory import MemoryHub, MemoryTransport
from tests.support.fakes import KEY
from tests.support.members import SERVING, Member, Members
from tests.tickets.forge import ES

TICKETS = JwtTicketBuilder(ES).expires_in(3600)
IDENTITY = SecretKey.generate()
OWN: dict[str, Any] = {"identity": IDENTITY, "tickets": [TICKETS.build(IDENTITY.peer)]}


def record_receivers(patch: pytest.MonkeyPatch) -> set[bytes]:
    """Return a set that gets the id of each node to which a client sends a ticket."""
    receivers, absence = set[bytes](), ClientAcceptor._absence

    async def record(self: ClientAcceptor, link: Link, hello: Hello) -> str:
        if SignedPeerEntry.peek(hello.entry).tickets:
            receivers.add(self._node.peer)
        return await absence(self, link, hello)

    patch.setattr(ClientAcceptor, "_absence", record)
    return receivers


async def start_guarded(members: Members) -> Member:
    member = await members.add(SERVING)
    member.network.discovery().add_ticket(TICKETS.build(member.peer))
    group = member.join(steps=lambda it: it.require_ticket(Jwt.with_key(ES.verifying_key())))
    await group.when().online()
    return member


@pytest.mark.slow
async def test_node_without_the_key_gets_no_ticket(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    receivers = record_receivers(monkeypatch)
    stranger = await members.start(SERVING, key=GroupKey.generate())
    for key in (KEY, KEY.issue("app", role="operator")):
        with pytest.raises(WrongKey):
            async with stranger.client(Counter(), key=key, **OWN):
                pass
        with pytest.raises(WrongKey):
            async with stranger.operator(key=key, **OWN) as operator:
                await operator.status()
    assert not receivers


async def test_node_with_a_false_proof_gets_no_ticket(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    receivers, other = record_receivers(monkeypatch), GroupKey.generate()
    stranger = await members.start(SERVING, key=other)
    monkeypatch.setattr(acceptor, "identify", Mock(return_value=Pass(other, bytes(32))))
    with pytest.raises(DialError, match="did not prove the group key"):
        async with stranger.client(Counter(), key=KEY, timeout=1, **OWN):
            pass
    assert not receivers


async def test_behind_a_load_balancer_only_the_member_that_gave_the_proof_gets_the_ticket(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    receivers, reach = record_receivers(monkeypatch), MemoryHub.reach
    member = await start_guarded(members)
    stranger = await members.start(SERVING, key=GroupKey.generate())
    addresses = cycle([member.addresses[0], stranger.addresses[0], member.addresses[0]])

    async def balance(hub: MemoryHub, dialler: MemoryTransport, address: str) -> MemoryTransport:
        return await reach(
            hub, dialler, next(addresses) if dialler.peer == IDENTITY.peer else address
        )

    monkeypatch.setattr(MemoryHub, "reach", balance)
    for _ in range(2):  # Each client begins at another node.
        with suppress(WrongKey):
            async with member.client(Counter(), **OWN):
                pass
    assert receivers == {member.peer}


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["rotation", "fewest links"])
async def test_client_and_operator_with_tickets_connect_through_a_load_balancer(
    members: Members, monkeypatch: pytest.MonkeyPatch, policy: str
) -> None:
    first, second = await start_guarded(members), await start_guarded(members)
    addresses, links = [first.addresses[0], second.addresses[0]], list[tuple[str, Link]]()
    rotation, dial = cycle(addresses), MemoryTransport.dial

    async def balance(self: MemoryTransport, address: str, *rest: Any, **options: Any) -> Link:
        if self.peer != IDENTITY.peer:
            return await dial(self, address, *rest, **options)
        busy = [each for each, link in links if not link.closed]
        address = next(rotation) if policy == "rotation" else min(addresses, key=busy.count)
        links.append((address, await dial(self, address, *rest, **options)))
        return links[-1][1]

    monkeypatch.setattr(MemoryTransport, "dial", balance)
    async with first.client(Counter(), **OWN) as client:
        await client.execute(Counter.Increment(1))
    async with first.operator(**OWN) as operator:
        await operator.status()


async def test_member_logs_no_refusal_for_the_link_without_tickets(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    member = await start_guarded(members)
    caplog.clear()
    for key in (KEY, KEY.issue("app", role="operator")):
        async with (
            member.client(Counter(), key=key, **OWN),
            member.operator(key=key, **OWN) as operator,
        ):
            await operator.status()
    assert not [each for each in caplog.records if each.levelno >= logging.WARNING]


@pytest.mark.parametrize("subject", [None, "", IDENTITY.peer.hex()], ids=["any", "none", "own"])
def test_malformed_content_of_the_file_is_neither_sent_nor_quoted(
    subject: str | None, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    for content in (b"hunter2", b"hunter2.a.b", TICKETS.build(IDENTITY.peer).data[:60]):
        (tmp_path / "ticket").write_bytes(content)
        assert _TicketReader(str(tmp_path / "ticket"), subject)() == []
    assert "hunter2" not in caplog.text


@pytest.mark.slow
async def test_refusal_says_why_the_client_has_withheld_its_ticket(
    members: Members, tmp_path: Path
) -> None:
    member, path = await start_guarded(members), tmp_path / "ticket"
    options = OWN | {"tickets": _TicketReader(str(path), IDENTITY.peer.hex())}
    expired = TICKETS.build(IDENTITY.peer, now=5000).data
    for content, reason in (
        (b"hunter2", "ticket was not sent: it is no well-formed ticket"),
        (expired, "the member's log has the details"),
    ):
        path.write_bytes(content)
        with pytest.raises(InvalidTicket, match=reason):
            async with member.client(Counter(), **options):
                pass
        with pytest.raises(InvalidTicket, match=reason):
            async with member.operator(**options) as operator:
                await operator.status()
