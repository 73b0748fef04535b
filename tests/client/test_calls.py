"""The sequence numbers of a client's session."""

from __future__ import annotations

from mosaik.client.calls import Call, ClientSession
from mosaik.groups.clients.wire import Kind
from mosaik.groups.results import Pending
from mosaik.groups.runtime.machine.session_table import MAX_RESULTS
from mosaik.primitives.session_header import unwrap


def numbers(session: ClientSession, call: Call) -> tuple[int, int]:
    header, command = unwrap(session.wrap(call))
    assert header is not None
    assert command == call.payload
    return header.sequence, header.first_unanswered


async def test_session_stays_within_the_cached_results_of_its_first_unfinished_command() -> None:
    ids = range(100, 101 + MAX_RESULTS)
    *calls, extra = (Call(id_, Kind.COMMAND, None, b"x", 1, Pending(), 0, 1) for id_ in ids)
    session = ClientSession()
    assert [numbers(session, call) for call in calls] == [(n + 1, 1) for n in range(MAX_RESULTS)]

    session.acknowledge({calls[0].id, extra.id})
    assert session.wrap(extra) == b""
    assert numbers(session, calls[0]) == (1, 1)

    session.acknowledge({calls[2].id, extra.id})
    assert numbers(session, extra) == (MAX_RESULTS + 1, 3)
    assert numbers(session, calls[2]) == (3, 3)
