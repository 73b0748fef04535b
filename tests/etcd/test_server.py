"""The port and its two protocols: who may reach it, and its limits."""

import asyncio
import json
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import hpack
import pytest
from h2.settings import SettingCodes

from mosaik import ConfigError, ConsensusConfig, GroupKey, Network
from mosaik.config import Config
from mosaik.etcd import call, front, grpc, http2, server
from mosaik.machines import KeyValue
from mosaik.machines.key_value import Get, Put
from mosaik.transport.address import HostPort
from tests.etcd.support import (
    Failed,
    GrpcClient,
    connect,
    etcd_address,
    gateway,
    server_of,
)
from tests.support.members import Member, Members, Settings
from tests.waiting import until

PUT = {"key": "YQ==", "value": "Yg=="}


async def exchange(address: str, request: bytes) -> bytes:
    """Send bytes, and return all that the server sends until it closes the connection."""
    reader, writer = await asyncio.open_connection(*HostPort.parse(address))
    writer.write(request)
    try:
        return await asyncio.wait_for(reader.read(), 30)
    except ConnectionResetError:
        return b""
    finally:
        writer.close()


@pytest.mark.slow
async def test_one_port_serves_grpc_json_and_the_native_keys(
    member: Member, client: GrpcClient
) -> None:
    async with gateway(etcd_address(member)) as http:
        assert (await http.post("/v3/kv/put", json=PUT)).json()["header"]["revision"] == "2"
        assert (await http.get("/version")).json()["etcdcluster"] == "3.4.0"
        assert (await http.get("/health")).json() == {"health": "true"}
    assert (await client.call("Range", key=b"a")).kvs[0].value == b"b"
    item = await member.group.query(Get("a"))
    assert item is not None
    assert item.value == b"b"


@pytest.mark.slow
@pytest.mark.parametrize("headers", [{"Origin": "http://localhost"}, {"Host": "www.example.com"}])
async def test_gateway_refuses_a_request_from_a_web_page(
    member: Member, headers: dict[str, str]
) -> None:
    async with gateway(etcd_address(member)) as http:
        assert (await http.post("/v3/kv/put", json=PUT, headers=headers)).status_code == 403
        assert "kvs" not in (await http.post("/v3/kv/range", json=PUT)).json()


async def test_grpc_refuses_a_request_with_an_origin(client: GrpcClient) -> None:
    with pytest.raises(Failed, match=r"^7 .*web pages"):
        await client.open("Put", origin="null").receive()


@pytest.mark.slow
async def test_unknown_method_is_unimplemented_with_a_sentence(
    member: Member, client: GrpcClient
) -> None:
    with pytest.raises(Failed, match=r"^12 mosaik does not serve /etcdserverpb\.Cluster/MemberAdd"):
        await client.open("/etcdserverpb.Cluster/MemberAdd").receive()
    async with gateway(etcd_address(member)) as http:
        assert (await http.post("/v3/cluster/member/add")).status_code == 501
        assert (await http.get("/v3/kv/put")).status_code == 405
        assert (await http.head("/version")).status_code == 405
        assert (await http.get("/v2/keys")).status_code == 404


@pytest.mark.slow
@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (b"\0" + (3 << 20).to_bytes(4), "^8 grpc: received message larger than max"),
        (b"\0\0\0\0\1\xff", "^13 grpc: error unmarshalling"),
        (b"\1\0\0\0\0", "^12 .*compression"),
        (b"\0\0", "^4 .*not completed"),
    ],
)
async def test_bad_grpc_message_fails_only_its_call(
    client: GrpcClient, monkeypatch: pytest.MonkeyPatch, data: bytes, expected: str
) -> None:
    await client.call("Status")
    stream = client.open("Put")
    await stream.send_bytes(data)
    if len(data) < 5:
        monkeypatch.setattr(call, "REQUEST_TIMEOUT", 0.01)
    with pytest.raises(Failed, match=expected):
        await stream.receive()
    monkeypatch.undo()
    assert (await client.call("Put", key=b"a")).header.revision == 2


@pytest.mark.slow
async def test_bad_json_fails_only_its_request(member: Member) -> None:
    bodies = [
        "{",
        "[1]",
        "7",
        '{"key": 1}',
        '{"lease": "x"}',
        "[" + "0," * 9000 + "0]",
        " " * (4 << 20),
    ]
    async with gateway(etcd_address(member)) as http:
        for body in bodies:
            reply = await http.post("/v3/kv/put", content=body)
            assert (reply.status_code, reply.json()["code"]) == (400, 3), body[:20]
        assert (await http.post("/v3/kv/put", json=PUT)).is_success


async def test_gateway_answers_pipelined_requests_in_order(member: Member) -> None:
    body = json.dumps(PUT).encode()
    put = b"POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n" % len(body)
    last = put + b"Connection: close\r\n\r\n" + body
    replies = await exchange(etcd_address(member), put + b"\r\n" + body + last)
    assert 0 < replies.index(b'"revision":"2"') < replies.index(b'"revision":"3"')
    assert (await exchange(etcd_address(member), b"not HTTP\r\n\r\n")).startswith(b"HTTP/1.1 400")


async def test_stream_beyond_the_limit_is_refused(
    client: GrpcClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = await client.watch(key=b"a")
    monkeypatch.setattr(grpc, "MAX_STREAMS", 1)
    with pytest.raises(Failed, match="reset"):
        await client.open("Watch").receive()
    first.cancel()
    await client.call("Status")


async def test_connection_beyond_the_limit_is_closed(
    member: Member, client: GrpcClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "MAX_CONNECTIONS", 1)
    await client.call("Status")
    assert await exchange(etcd_address(member), b"GET /version HTTP/1.0\r\n\r\n") == b""
    await client.call("Status")


@pytest.mark.slow
async def test_silent_connection_makes_room_for_a_client(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "MAX_OPENING", 1)
    monkeypatch.setattr(server, "MAX_CONNECTIONS", 1)
    reader, writer = await asyncio.open_connection(*HostPort.parse(etcd_address(member)))
    async with connect(etcd_address(member)) as client:
        await client.call("Status")
    assert await asyncio.wait_for(reader.read(), 20) == b""
    writer.close()


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["gateway", "grpc"])
async def test_clients_that_all_connect_before_their_first_request_are_answered(
    member: Member, protocol: str
) -> None:
    async with AsyncExitStack() as stack:
        if protocol == "grpc":
            clients = [
                await stack.enter_async_context(connect(etcd_address(member))) for _ in range(300)
            ]
            await asyncio.gather(*(client.call("Status") for client in clients))
            return
        address = HostPort.parse(etcd_address(member))
        streams = [await asyncio.open_connection(*address) for _ in range(300)]
        for _, writer in streams:
            stack.callback(writer.close)
            writer.write(b"GET /version HTTP/1.0\r\n\r\n")
        assert {await reader.readline() for reader, _ in streams} == {b"HTTP/1.1 200 OK\r\n"}


async def test_budget_ends_the_call_that_holds_the_most(
    member: Member, client: GrpcClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(call, "MAX_HELD_BYTES", 1 << 20)
    await member.group.execute_many([Put("large", bytes(800_000)), Put("small", bytes(300_000))])
    unread = client.open("Range")
    unread.is_reading = False
    await unread.send(key=b"large")
    await until(lambda: unread.unacknowledged)
    assert len((await client.call("Range", key=b"small")).kvs[0].value) == 300_000
    with pytest.raises(Failed, match=r"^8 .*in pages"):
        await unread.receive()
    await until(lambda: server_of(member).front.budget.held == 0)


async def test_small_replies_use_the_window_of_the_connection_and_leave_no_stream(
    member: Member, client: GrpcClient
) -> None:
    await client.watch(key=b"other")
    (watch,) = server_of(member).front.budget.calls
    assert isinstance(watch, grpc._GrpcCall)
    served = watch._connection.h2
    await client.call("Put", key=b"k", value=bytes(1000))
    client.h2.update_settings({SettingCodes.HEADER_TABLE_SIZE: 0})
    replies = await asyncio.gather(*(client.call("Range", key=b"k") for _ in range(20)))
    assert {len(each.kvs[0].value) for each in replies} == {1000}
    assert served.outbound_flow_control_window == client.h2.inbound_flow_control_window
    assert [each for each in served.streams.values() if each.open] == [served.streams[1]]


async def test_reply_is_decodable_after_the_same_table_size_is_set_twice(
    client: GrpcClient,
) -> None:
    for size in (4000, 100, 100):
        client.h2.update_settings({SettingCodes.HEADER_TABLE_SIZE: size})
    await client.call("Put", key=b"k", value=b"v")
    assert (await client.call("Range", key=b"k")).kvs[0].value == b"v"


@pytest.mark.slow
async def test_small_reply_waits_for_the_window_of_its_stream(client: GrpcClient) -> None:
    await client.call("Put", key=b"k", value=bytes(1000))
    client.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 100})
    assert len((await client.call("Range", key=b"k")).kvs[0].value) == 1000


@pytest.mark.slow
async def test_closed_connections_release_their_calls(member: Member) -> None:
    async with connect(etcd_address(member)) as client, gateway(etcd_address(member)) as http:
        await client.watch(key=b"a")
        async with http.stream("POST", "/v3/watch", json={"create_request": PUT}):
            assert len(server_of(member).front.budget.calls) == 2
    await until(lambda: server_of(member).front.budget.held == 0)
    served = server_of(member).front._served
    assert served is not None
    hub = served[1]
    await until(lambda: not hub.watches and not hub.idle)


async def test_watch_that_offers_an_upgrade_ends_with_its_connection(member: Member) -> None:
    upgrade, body = {"Connection": "Upgrade", "Upgrade": "h2c"}, {"create_request": PUT}
    async with (
        gateway(etcd_address(member)) as http,
        http.stream("POST", "/v3/watch", json=body, headers=upgrade) as reply,
    ):
        assert reply.is_success
    await until(lambda: server_of(member).front.budget.held == 0)


def test_cached_headers_follow_the_dynamic_table() -> None:
    encoder, decoder = hpack.Encoder(), http2._Decoder()
    for path in "aaabbbaab":
        assert decoder.decode(encoder.encode([("path", path)])) == [("path", path)]


async def test_front_without_tls_refuses_to_listen_beyond_loopback() -> None:
    with pytest.raises(ConfigError, match=r"listen on 127\.0\.0\.1, or set"):
        await Network("front", etcd="0.0.0.0:0").start()


async def test_missing_extra_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "mosaik.etcd.server")
    monkeypatch.delitem(sys.modules, "mosaik.etcd.grpc")
    monkeypatch.setitem(sys.modules, "h2", None)
    with pytest.raises(ConfigError, match=r"needs h2.*mosaik-raft\[etcd\]"):
        await Network("front", etcd="127.0.0.1:0").start()


async def test_front_does_not_guess_among_several_groups(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    monkeypatch.setattr(front, "START_TIMEOUT", 0.01)
    members.defaults.update(
        Settings(machine=KeyValue, directory=None, storage=None, consensus=ConsensusConfig())
    )
    member = await members.join(network={"etcd": "127.0.0.1:0"})
    await members.join(host=member.network, key=GroupKey.generate())
    async with connect(etcd_address(member)) as client:
        await until(lambda: "several" in server_of(member).front._reason)
        with pytest.raises(Failed, match=r"^14 .*name one with \[etcd\] group"):
            await client.call("Status")


async def test_front_serves_the_named_group_and_ends_its_calls_with_it(tmp_path: Path) -> None:
    """It has its own node, because the groups get their names from `Network.join`."""
    settings: dict[str, object] = {"etcd.group": "b", "consensus.bootstrap_delay": 0.01}
    for name in "ab":
        GroupKey.generate().write_file(tmp_path / name)
        settings[f"groups.{name}.key_file"] = str(tmp_path / name)
    config = Config.load(environ={}, arguments=settings)
    network = Network("front", etcd="127.0.0.1:0", config=config)
    async with network, network.join("a") as other, connect(network.etcd_address or "") as client:
        await other.when().online()
        async with network.join("b") as served:
            await served.when().online()
            await client.call("Put", key=b"k")
            assert await served.query(Get("k"))
            watch = await client.watch(key=b"k")
        with pytest.raises(Failed, match=r"^14 etcdserver: server stopped"):
            await watch.receive()
