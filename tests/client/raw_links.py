"""Links to a member that bypass the client, so that a test can send any frame."""

from typing import Any

from mosaik import Credential, GroupKey, PermissionDenied
from mosaik.client.connection import connect
from mosaik.config import ClientsSection
from mosaik.errors import LinkClosed
from mosaik.machines import Counter, StateMachine
from mosaik.protocol.clients import lanes
from mosaik.protocol.clients.outcome_codec import OutcomeCodec
from mosaik.protocol.clients.wire import (
    Kind,
    Outcome,
    Reply,
    Request,
    Requests,
    replies_codec,
    requests_codec,
)
from mosaik.transport import Link, MemoryTransport
from tests.support.fakes import KEY
from tests.support.members import Member


async def ask(link: Link, kind: Kind, payload: bytes) -> Reply:
    link.send(frame(Request(1, kind, [payload])))
    while not (replies := await receive(link)):
        pass
    return replies[0]


def is_denial(reply: Reply) -> bool:
    is_error = reply.outcome is Outcome.ERROR
    return is_error and isinstance(OutcomeCodec.decode_error(reply.data), PermissionDenied)


LIMITS = ClientsSection(max_requests=4, max_bytes=1000)
HEADER = lanes._HEADER


def frame(*items: Request) -> bytes:
    return HEADER.pack(0, 0) + requests_codec.encode(Requests(b"", 0, list(items)))


async def receive(link: Link) -> list[Reply]:
    return replies_codec.decode((await link.receive(20))[HEADER.size :]).items


async def raw_link(
    member: Member,
    machine: StateMachine[Any, Any, Any] | None = None,
    key: GroupKey | Credential = KEY,
) -> Link:
    """Return a link that has passed the handshake, on which a test can send anything."""
    credentials = member.client(machine or Counter(), key=key)._credentials
    assert isinstance(member.network.transport, MemoryTransport)
    transport = member.network.transport.hub.bind(credentials.secret, credentials.network)
    return (await connect(transport, member.network.addresses[0], credentials)).link


async def close_code(link: Link) -> int:
    try:
        while True:
            await link.receive(20)
    except LinkClosed as error:
        return error.code
