"""A connection of a client or an operator ends when a key, a credential or a ticket of either end does."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import pytest

from mosaik.client.handshake import authenticate
from mosaik.machines import Counter
from mosaik.primitives.peer import SecretKey
from mosaik.protocol.clients import wire
from mosaik.protocol.operators import operator_protocol
from mosaik.tickets import Jwt, JwtTicketBuilder
from mosaik.transport.contract import CloseReason
from tests.client.raw_links import close_code
from tests.support.fakes import KEY
from tests.support.members import SERVING, Member, Members
from tests.tickets.forge import ED, ES

HOUR = 3600
PROTOCOLS: dict[str, tuple[str, Any]] = {
    "client": (wire.PROTOCOL, wire.answer_codec),
    "operator": (operator_protocol.OPERATOR_PROTOCOL, operator_protocol.greeting_codec),
}


class Connected(NamedTuple):
    member: Member
    member_validator: Jwt
    caller_validator: Jwt
    monkeypatch: pytest.MonkeyPatch


async def two_hours_pass(state: Connected) -> None:
    now = time.time
    state.monkeypatch.setattr(time, "time", lambda: now() + 2 * HOUR)


async def member_drops_the_issuer(state: Connected) -> None:
    state.member_validator.replace_keys(ED.verifying_key())


async def caller_drops_the_issuer(state: Connected) -> None:
    state.caller_validator.replace_keys(ED.verifying_key())


async def key_is_retired(state: Connected) -> None:
    await state.member.group.replace_key(KEY.successor())
    await state.member.group.finish_key_rotation()


#: What happens, and what was issued for only one hour.
ENDINGS: dict[str, tuple[Callable[[Connected], Awaitable[None]], str]] = {
    "caller's ticket expires": (two_hours_pass, "caller"),
    "member's ticket expires": (two_hours_pass, "member"),
    "credential expires": (two_hours_pass, "credential"),
    "member drops the issuer": (member_drops_the_issuer, ""),
    "caller drops the issuer": (caller_drops_the_issuer, ""),
    "key is retired": (key_is_retired, ""),
}


@pytest.mark.slow_variants
@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("kind", PROTOCOLS)
async def test_connection_ends_with_its_right(
    kind: str, ending: str, members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    end, brief = ENDINGS[ending]
    lifetimes = dict.fromkeys(("caller", "member", "credential"), 10 * HOUR) | {brief: HOUR}
    ours, theirs = (Jwt.key_set("issuer", ES.verifying_key()) for _ in range(2))
    member = await members.add(SERVING, steps=lambda it: it.require_ticket(ours))
    ticket = JwtTicketBuilder(ES).expires_in(lifetimes["member"]).build(member.peer)
    member.network.discovery().add_ticket(ticket)
    await member.start()
    identity = SecretKey.generate()
    credentials = member.client(
        Counter(),
        key=KEY.issue("ops", role="operator", expires_in=lifetimes["credential"]),
        identity=identity,
        tickets=[JwtTicketBuilder(ES).expires_in(lifetimes["caller"]).build(identity.peer)],
        validators=[theirs],
    )._credentials
    transport = members.world.hub.bind(identity, credentials.network)
    link, _ = await authenticate(transport, member.addresses[0], credentials, *PROTOCOLS[kind])
    await asyncio.sleep(1.1)
    assert not link.closed, "the first checks have ended a valid connection"

    await end(Connected(member, ours, theirs, monkeypatch))
    if (kind, brief) == ("operator", "member"):
        await asyncio.sleep(1.1)
        assert not link.closed, "a backup would fail although the member renews its ticket in time"
    else:
        assert await close_code(link) == CloseReason.NOT_ALLOWED
