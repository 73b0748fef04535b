"""Connections open, answer probes and close as those of gRPC and HTTP servers do."""

import asyncio

import h2
import pytest
from h2.connection import H2Connection
from h2.exceptions import ProtocolError

from mosaik import ConsensusConfig
from mosaik.etcd import front, http2
from mosaik.etcd.messages import pb
from mosaik.machines import KeyValue
from mosaik.machines.key_value import Put
from mosaik.transport.address import HostPort
from tests.etcd.support import (
    Failed,
    GrpcClient,
    connect,
    etcd_address,
    gateway,
    server_of,
)
from tests.support.members import Member, Members

GOAWAY = b"\0\0\x08\x07" + bytes(13)


async def half_close(member: Member, line: str, body: str = "") -> bytes:
    """Send a request, close the sending side, and return the response."""
    reader, writer = await asyncio.open_connection(*HostPort.parse(etcd_address(member)))
    head = f"{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}"
    writer.write(f"{head}\r\n\r\n{body}".encode())
    writer.write_eof()
    try:
        return await asyncio.wait_for(reader.read(), 20)
    finally:
        writer.close()


def test_only_tested_versions_of_h2_are_tuned(monkeypatch: pytest.MonkeyPatch) -> None:
    assert type(http2.new_connection()) is http2._TunedConnection, "list the locked versions"
    monkeypatch.setattr(h2, "__version__", "99.0.0")
    assert type(http2.new_connection()) is http2.Connection


@pytest.mark.parametrize("version", [h2.__version__, "99.0.0"], ids=["tested", "untested"])
async def test_open_calls_finish_after_the_goaway_of_their_client(
    member: Member, monkeypatch: pytest.MonkeyPatch, version: str
) -> None:
    monkeypatch.setattr(h2, "__version__", version)
    async with connect(etcd_address(member)) as client:
        watch = await client.watch(key=b"a")
        put = client.open("Put")
        client._writer.write(GOAWAY)
        await put.send(key=b"a", value=bytes(200_000))
        put.end()
        assert (await put.receive()).header.revision == 2
        with pytest.raises(Failed, match=r"^0 "):
            await put.receive()
        assert len((await watch.receive()).events[0].kv.value) == 200_000


async def test_closing_node_ends_the_calls_and_sends_goaway(
    member: Member, client: GrpcClient
) -> None:
    watch = await client.watch(key=b"a")
    await member.network.close()
    with pytest.raises(Failed, match=r"^14 "):
        await watch.receive()
    while "closed" not in str(await watch.replies.get()):
        pass
    assert client.h2.state_machine.state.name == "CLOSED"


async def test_waiting_lock_ends_at_its_deadline(client: GrpcClient) -> None:
    await client.call("Lock", name=b"lock")
    waiter = client.open("Lock", **{"grpc-timeout": "50m"})
    await waiter.send(name=b"lock")
    with pytest.raises(Failed, match=r"^4 context deadline"):
        await waiter.receive()


async def test_health_follows_the_group(monkeypatch: pytest.MonkeyPatch, members: Members) -> None:
    monkeypatch.setattr(front, "START_TIMEOUT", 0.01)
    health = pb.HealthCheckResponse
    member = await members.add(network={"etcd": "127.0.0.1:0"}, directory=None, storage=None)
    async with connect(etcd_address(member)) as client:
        with pytest.raises(Failed, match=r"^5 unknown service"):
            await client.call("HealthCheck", service="other")
        assert (await client.call("HealthWatch", service="other")).status == health.SERVICE_UNKNOWN
        assert (await client.call("HealthCheck")).status == health.NOT_SERVING
        watch = client.open("HealthWatch")
        await watch.send()
        watch.end()
        assert (await watch.receive()).status == health.NOT_SERVING
        async with member.join(machine=KeyValue, consensus=ConsensusConfig(bootstrap_delay=0.01)):
            assert (await watch.receive()).status == health.SERVING
            assert (await client.call("HealthCheck")).status == health.SERVING
        with pytest.raises(Failed, match=r"^14 "):
            await watch.receive()


async def test_half_closed_connection_gets_its_whole_response(member: Member) -> None:
    assert (await half_close(member, "GET /health")).endswith(b'{"health":"true"}')
    await member.group.execute(Put("a", bytes(1_000_000)))
    assert (await half_close(member, "POST /v3/kv/range", '{"key": "YQ=="}')).endswith(b'="}]}')
    await half_close(member, "POST /v3/watch", '{"create_request": {"key": "YQ=="}}')
    assert not server_of(member).front.budget.calls


async def test_gateway_gives_each_method_and_target_its_status(member: Member) -> None:
    expected = {
        "OPTIONS /health": 200,
        "OPTIONS *": 200,
        "POST /health": 405,
        "GET /%76ersion?a=b": 200,
        "POST http://localhost:2379/v3/kv/txn": 200,
        "POST http://www.example.com/v3/kv/txn": 403,
    }
    assert {line: int((await half_close(member, line))[9:12]) for line in expected} == expected
    async with gateway(etcd_address(member)) as http:
        assert (await http.options("/v3/kv/put", headers={"Origin": "null"})).status_code == 403
        for path in ("/v2/keys/a", "/v2/keys/v3/a"):
            assert (await http.get(path)).text.startswith("404 page not found")


async def test_rest_of_a_refused_request_keeps_the_connection(client: GrpcClient) -> None:
    await client.call("Status")
    await client.open("/unknown").send_bytes(bytes(1 << 20))
    await client.call("Status")


@pytest.mark.slow
@pytest.mark.parametrize("cls", [http2.Connection, http2._TunedConnection])
def test_headers_beyond_the_limit_are_refused_before_their_end(cls: type[http2.Connection]) -> None:
    sender, receiver = H2Connection(), cls()
    sender.initiate_connection()
    pseudo = {":method": "POST", ":scheme": "http", ":authority": "a", ":path": "/"}

    def send_all_but_the_end(stream: int) -> bytes:
        sender.send_headers(
            stream, {**pseudo, **{f"n{i}": "X" * 5000 for i in range(stream)}}.items()
        )
        data = sender.data_to_send()
        for start in range(0, len(data), 1024):
            receiver.receive_data(data[:-1][start : start + 1024])
        return data[-1:]

    for stream in (9, 11):
        assert receiver.receive_data(send_all_but_the_end(stream))
    with pytest.raises(ProtocolError):
        send_all_but_the_end(15)


@pytest.mark.parametrize("is_reset", [False, True])
def test_tuned_connection_receives_as_h2_does(is_reset: bool) -> None:
    def outcome(receiver: http2.Connection) -> tuple[str, bytes]:
        sender = H2Connection()
        sender.initiate_connection()
        headers = {":method": "POST", ":scheme": "http", ":authority": "a", ":path": "/"}
        sender.send_headers(1, headers.items())
        events = receiver.receive_data(sender.data_to_send())
        if is_reset:
            receiver.reset_stream(1)
        sender.send_data(1, b"request", pad_length=3)
        sender.send_headers(1, [("trailer", "x")], end_stream=True)
        events += receiver.receive_data(sender.data_to_send())
        return repr(events), receiver.data_to_send()

    assert outcome(http2._TunedConnection()) == outcome(http2.Connection())
