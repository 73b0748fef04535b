"""The sequence numbers of a client's session."""

from __future__ import annotations

from mosaik.client.calls import Call, ClientSession
from mosaik.groups.clients.wire import Kind
from mosaik.groups.results import Pending
from mosaik.primitives.session_header import unwrap


def numbers(session: ClientSession, call: Call) -> tuple[int, int]:
    header, command = unwrap(session.wrap(call))
    assert header is not None
    assert command == call.payload
    return header.sequence, header.first_unanswered


async def test_session_keeps_the_number_of_a_retry_and_acknowledges_finished_commands() -> None:
    *calls, extra = (Call(id_, Kind.COMMAND, None, b"x", 1, Pending(), 0, 1) for id_ in range(4))
    session = ClientSession(0)
    assert [numbers(session, call) for call in calls] == [(1, 1), (2, 1), (3, 1)]

    session.acknowledge({calls[0].id, extra.id})
    assert numbers(session, calls[0]) == (1, 1)

    session.acknowledge({calls[2].id, extra.id})
    assert numbers(session, extra) == (4, 3)
    assert numbers(session, calls[2]) == (3, 3)
