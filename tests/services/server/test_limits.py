"""A member's defences against clients that flood, stall or send garbage."""

import asyncio
import resource
from collections.abc import Sequence
from typing import Any, cast

import pytest

from mosaik import Client
from mosaik.client import connection as client_connection
from mosaik.client import handshake
from mosaik.client.dispatch.calls import CallBatch
from mosaik.client.dispatch.unanswered import Unanswered
from mosaik.coordination import KV
from mosaik.encoding.codec import Codec
from mosaik.encoding.depth import MAX_NESTING
from mosaik.errors import CodecError, ConfigError, DialError, Offline, VersionNotInForce
from mosaik.machines import Counter, KeyValue, Map
from mosaik.machines.key_value import Put, Transaction
from mosaik.primitives.peer import SecretKey
from mosaik.primitives.session_header import SessionHeader, SessionOp, wrap
from mosaik.protocol.clients import lanes
from mosaik.protocol.clients.wire import (
    PROTOCOL,
    Kind,
    Outcome,
    Reply,
    Request,
)
from mosaik.services.server import connection
from mosaik.state_machine.protocol.events import EventRequest
from mosaik.transport import CloseReason, tls
from tests.client.raw_links import HEADER, LIMITS, close_code, frame, raw_link, receive
from tests.client.settings import OVER_TLS, serving_with
from tests.support.members import SERVING, Members
from tests.support.probes import port_of, replica_of
from tests.waiting import until

ADD = Counter.Increment(1)
ADD_PAYLOAD = Codec[Any](Counter().command_type).encode(ADD)


ATTACKS = {
    "garbage": [HEADER.pack(0, 0) + b"\xc1 not a frame"],
    "no header": [b"\x00"],
    "empty piece": [HEADER.pack(0, 0)],
    "tiny piece": [HEADER.pack(lanes._MORE, 0) + b"x"],
    "endless frame": [HEADER.pack(lanes._MORE, 0) + bytes(1 << 20)] * 21,
    "false confirmation": [HEADER.pack(0, 1 << 40)],
    "large urgent command": [frame(Request(1, Kind.URGENT, [bytes(65)]))],
    "invalid urgent command": [frame(Request(1, Kind.URGENT, [b"\xa3bad"]))],
    "urgent command after a query": [
        frame(Request(1, Kind.WEAK_QUERY, [b""]), Request(2, Kind.URGENT, [ADD_PAYLOAD]))
    ],
    "query after an urgent command": [
        frame(Request(1, Kind.URGENT, [ADD_PAYLOAD]), Request(2, Kind.WEAK_QUERY, [ADD_PAYLOAD]))
    ],
    "too many requests": [frame(*(Request(n, Kind.STRONG_QUERY, [b""]) for n in range(5)))],
    "too many bytes": [frame(*(Request(n, Kind.COMMAND, [bytes(600)]) for n in range(3)))],
    "repeated id": [frame(Request(1, Kind.WEAK_QUERY, [b""]), Request(1, Kind.WEAK_QUERY, [b""]))],
    "overlapping ids": [
        frame(Request(1, Kind.WEAK_QUERY, [b""] * 2), Request(2, Kind.WEAK_QUERY, [b""]))
    ],
    "too many calls in a request": [frame(Request(1, Kind.STRONG_QUERY, [b""] * 5))],
    "too many calls in a frame": [
        frame(*[Request(1, Kind.CANCEL, [b""] * 512)] * 2, Request(1, Kind.WEAK_QUERY, [b""]))
    ],
    "too many calls of different kinds": [
        frame(Request(1, Kind.WEAK_QUERY, [b""]), Request(2, Kind.CANCEL, [b""] * 512))
    ],
    "request without a call": [frame(Request(1, Kind.COMMAND, []))],
    "pings": [frame()] * 1001,
    "cancellations": [frame(Request(1, Kind.CANCEL, [b""]))] * 1001,
}


@pytest.mark.slow_variants
@pytest.mark.parametrize("frames", ATTACKS.values(), ids=list(ATTACKS))
async def test_hostile_client_is_dropped_and_others_are_served(
    frames: Sequence[bytes], members: Members
) -> None:
    member = await members.start(serving_with(LIMITS))
    async with member.client(Counter()) as client:
        link = await raw_link(member)
        for each in frames:
            link.send(each)
        assert await close_code(link) == CloseReason.PROTOCOL_VIOLATION
        applied = await asyncio.gather(*(client.execute(ADD) for _ in range(20)))
        assert [each.result for each in applied] == list(range(1, 21))


async def test_request_of_a_later_release_fails_alone_and_says_to_upgrade(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    count_sent = Unanswered.add

    def send_queries_as_new_kind(sent: Unanswered, batch: CallBatch, request: Request) -> Request:
        if request.kind is Kind.STRONG_QUERY:
            request.kind = cast("Kind", 99)
        return count_sent(sent, batch, request)

    monkeypatch.setattr(Unanswered, "add", send_queries_as_new_kind)
    member = await members.start(SERVING)
    async with member.client(Counter()) as client:
        await client.execute(ADD)
        connection = client._dispatcher().member.connection
        refusal, applied = await asyncio.gather(
            client.query(Counter.Value(), timeout=5), client.execute(ADD), return_exceptions=True
        )
        assert isinstance(refusal, VersionNotInForce)
        assert "Upgrade mosaik on all members" in str(refusal)
        assert not isinstance(applied, BaseException)
        assert applied.result == 2
        assert client._dispatcher().member.connection is connection


@pytest.mark.usefixtures("rare_resends")
async def test_error_says_that_the_disk_of_the_member_is_full(members: Members) -> None:
    member = await members.start(SERVING)
    log_io = port_of(member.group).log_io
    assert log_io is not None
    log_io._set_blocked("disk_full", "no space")
    await member.group.when().offline()
    async with member.client(Counter()) as client:
        with pytest.raises(Offline, match="its disk is full"):
            await client.execute(ADD, timeout=2)


async def test_invalid_hello_is_refused(members: Members) -> None:
    member = await members.start(SERVING)
    transport = members.world.hub.bind(SecretKey.generate(), member.network.network_id)
    link = await transport.dial(member.addresses[0], PROTOCOL)
    link.send(b"garbage")
    assert await close_code(link) == CloseReason.INVALID_HANDSHAKE


async def test_undecodable_command_never_enters_the_log(members: Members) -> None:
    member = await members.start(SERVING)
    link, before = await raw_link(member), member.group.log_position
    link.send(frame(Request(1, Kind.COMMAND, [b"\xa3bad"])))
    (reply,) = await receive(link)
    assert reply.outcome is Outcome.ERROR
    assert member.group.log_position == before


async def test_refused_lock_waits_leave_nothing_on_the_member(members: Members) -> None:
    member = await members.start(SERVING)
    link = await raw_link(member)
    link.send(frame(Request(1, Kind.LOCK_WAIT, [b""], 2)))
    (reply,) = await receive(link)
    (served,) = replica_of(member.group).state.clients
    assert reply.outcome is Outcome.ERROR
    assert not served.events.lock_waits


async def test_commands_of_one_frame_have_their_own_outcomes(members: Members) -> None:
    member = await members.start(SERVING)
    link, add = await raw_link(member), Codec[object](Counter().command_type).encode(ADD)
    lost = wrap(SessionHeader(SessionOp.COMMAND, 7, 1, 1, 1), add)
    payloads = [add, b"\xa3bad", lost, lost[:10], add]
    requests = [Request(n, Kind.COMMAND, [payload]) for n, payload in enumerate(payloads)]
    link.send(frame(*requests, Request(5, Kind.COMMAND, [add], version=2)))
    replies: dict[int, Reply] = {}
    while len(replies) < 6:
        replies |= {it.id: it for it in await receive(link)}
    outcomes = [replies[n].outcome.name for n in range(6)]
    assert outcomes == ["RESULT", "ERROR", "NO_SESSION", "ERROR", "RESULT", "ERROR"]
    assert (replies[0].data, replies[4].data) == (b"\x01", b"\x02")
    assert replies[4].index == replies[0].index + 2 == member.group.log_position.index


async def test_silent_client_is_dropped(monkeypatch: pytest.MonkeyPatch, members: Members) -> None:
    monkeypatch.setattr(connection, "IDLE_TIMEOUT", 0.01)
    member = await members.start(SERVING)
    assert await close_code(await raw_link(member)) == CloseReason.TIMEOUT


async def test_clients_cannot_use_the_last_file_descriptors(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    def limit(_: int) -> tuple[int, int]:
        return 2, 2

    member = await members.start(SERVING)
    async with member.client(Counter()):
        monkeypatch.setattr(resource, "getrlimit", limit)
        with pytest.raises(DialError, match="ulimit -n"):
            async with member.client(Counter(), timeout=0.3):
                pass


async def test_watches_leave_room_for_other_calls(members: Members) -> None:
    member = await members.start(serving_with(LIMITS), machine=KeyValue)
    async with member.client(KeyValue()) as client:
        request = EventRequest(since=0, wait=60)
        polls = [asyncio.create_task(client.read_events(request)) for _ in range(3)]
        with pytest.raises(ConfigError, match="2 watches at once"):
            await polls.pop()
        await KV(client).put("k", b"v")
        assert [len(page.events) for page in await asyncio.gather(*polls)] == [1, 1]


@pytest.mark.slow
async def test_client_that_reads_nothing_gets_no_more_results_and_is_dropped(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    machine = Map(str, bytes)
    member = await members.start(SERVING, machine=machine)
    await member.group.execute(Map.Insert("k", bytes(500_000)))
    link = await raw_link(member, Map(str, bytes))
    (accepted,) = [each for each in members.world.hub.links if not each.initiator]
    query = Codec[object](machine.query_type).encode(Map.Get("k"))
    (served,) = member.network.groups()._clients._services[replica_of(member.group)]._connections
    accepted.frame_received(frame(*(Request(n, Kind.WEAK_QUERY, [query]) for n in range(100))))
    members.world.hub.separate(link.remote, accepted.remote)
    monkeypatch.setattr(connection, "IDLE_TIMEOUT", 0.2)
    await until(lambda: accepted.closed)
    assert 1_000_000 < served._lanes.backlog < 2_000_000


async def test_clients_of_one_loop_take_turns_to_shake_hands(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    shake_hands, active, most = handshake.authenticate, 0, 0

    async def counted(*arguments: Any) -> Any:
        nonlocal active, most
        active += 1
        most = max(most, active)
        try:
            return await shake_hands(*arguments)
        finally:
            active -= 1

    monkeypatch.setattr(client_connection, "authenticate", counted)
    member = await members.start(SERVING)
    clients = [member.client(Counter()) for _ in range(20)]
    await asyncio.gather(*(client.connect() for client in clients))
    await asyncio.gather(*(client.close() for client in clients))
    assert most == 8


async def serve_all(clients: Sequence[Client[Any, Any, Any]]) -> None:
    """Connect the clients a few at a time, and then let all of them write at once."""
    for start in range(0, len(clients), 10):
        await asyncio.gather(*(client.connect() for client in clients[start : start + 10]))
    applied = await asyncio.gather(*(client.execute(ADD) for client in clients))
    assert sorted(each.result for each in applied) == list(range(1, len(clients) + 1))
    assert all(client.member is not None for client in clients)
    await asyncio.gather(*(client.close() for client in clients))


@pytest.mark.slow
async def test_member_serves_a_thousand_clients_by_default(members: Members) -> None:
    member = await members.start(SERVING)
    await serve_all([member.client(Counter(), timeout=200) for _ in range(1000)])


@pytest.mark.slow
async def test_transport_limits_per_peer_do_not_apply_to_clients_of_one_host(
    members: Members,
) -> None:
    member = await members.join(OVER_TLS)
    count = max(tls.MAX_LINKS_PER_PEER, tls.MAX_HALF_OPEN) + 1
    await serve_all([member.client(Counter(), timeout=200) for _ in range(count)])


@pytest.mark.slow
async def test_deep_command_among_flat_ones_never_enters_the_log(members: Members) -> None:
    deep = Transaction()
    for _ in range(MAX_NESTING // 2 + 1):
        deep = Transaction(then=(deep,))
    payloads = Codec[object](KeyValue().command_type).encode_all([Put("k", b"v"), deep])
    member = await members.start(SERVING, machine=KeyValue)
    with pytest.raises(CodecError, match="levels deep"):
        await member.group.execute(deep)
    link = await raw_link(member, KeyValue())
    link.send(frame(*(Request(n, Kind.COMMAND, [each]) for n, each in enumerate(payloads))))
    outcomes: dict[int, Outcome] = {}
    while len(outcomes) < 2:
        outcomes |= {it.id: it.outcome for it in await receive(link)}
    assert outcomes == {0: Outcome.RESULT, 1: Outcome.ERROR}
