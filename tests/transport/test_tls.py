"""The TLS transport: faulty servers, dead and slow peers, limits, and handling of keys."""

import asyncio
import contextlib
import itertools
import os
import socket
import ssl
import sys
import threading
import tracemalloc
from collections.abc import AsyncGenerator
from concurrent.futures import ThreadPoolExecutor

import pytest

from mosaik.errors import ConfigError, DialError, LinkClosed, NetworkError
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import SecretKey
from mosaik.transport import (
    CloseReason,
    Link,
    TlsTransport,
    certificates,
    connection,
    tls,
)
from mosaik.transport.contract import MAX_FIRST_FRAME
from mosaik.transport.frames import DATA, HEADER, HELLO, Hello, close_frame
from tests.platforms import needs_linux, needs_posix
from tests.transport.echo import NETWORK, SECRET, Node, client_context, hello
from tests.waiting import leave_time, turns, until


@pytest.mark.slow
async def test_links_are_bounded_per_peer(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tls, "MAX_LINKS_PER_PEER", 2)
    client = TlsTransport(SecretKey.generate(), NETWORK)
    address = node.transport.addresses[0]
    links = [await client.dial(address, "echo") for _ in range(2)]
    with pytest.raises(DialError, match="too many links"):
        await client.dial(address, "echo")
    await node.assert_serving()
    links[0].close()
    await until(lambda: node.transport._links_per_peer[client.peer] != 2)
    await client.dial(address, "echo")
    await client.close()


async def test_transport_works_without_memfd_create(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)
    server, client = (TlsTransport(SecretKey.generate(), NETWORK) for _ in range(2))
    await server.start(lambda link: link.close())
    await client.dial(server.addresses[0], "echo", expect=server.peer)
    await client.close()
    await server.close()


@needs_posix("an event loop that reads into the given buffer")
async def test_reading_a_small_frame_allocates_no_large_block(node: Node) -> None:
    client = TlsTransport(SecretKey.generate(), NETWORK)
    link = await client.dial(node.transport.addresses[0], "echo")
    tracemalloc.start()
    try:
        link.send(b"small")
        assert await link.receive(5) == b"small"
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        await client.close()
    assert peak < 128 * 1024


# Faulty servers and invalid addresses.


@contextlib.asynccontextmanager
async def fixed_reply_server(context: ssl.SSLContext | None, answer: bytes) -> AsyncGenerator[str]:
    """Run a server that replies to any input with fixed bytes, and yield its address."""
    served: dict[asyncio.StreamWriter, asyncio.Task[object] | None] = {}

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        served[writer] = asyncio.current_task()
        with contextlib.suppress(OSError):
            if answer:
                await reader.read(1000)
                writer.write(answer)
            while await reader.read(1000):
                pass

    server = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context)
    yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    server.close()
    for writer, task in served.items():
        writer.transport.abort()
        if task is not None:
            await asyncio.wait([task])
    await server.wait_closed()  # This waits for the connections.


def reply_of_another_protocol() -> bytes:
    return Hello.fresh(NETWORK, "other").frame()


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("answer", "with_tls"),
    [
        (b"SSH-2.0-x\r\n", False),
        (b"", False),
        (b"", True),
        (b"\x00" * 500, True),
        (HEADER.pack(1 << 31, HELLO), True),
        (reply_of_another_protocol(), True),
        (close_frame(401, "no"), True),
    ],
)
async def test_dial_fails_if_server_sends_garbage_or_nothing(answer: bytes, with_tls: bool) -> None:
    context = certificates.server_context(SecretKey.generate()) if with_tls else None
    client = TlsTransport(SecretKey.generate(), NETWORK)
    async with fixed_reply_server(context, answer) as address:
        with pytest.raises(DialError, match="could not be reached"):
            await client.dial(address, "echo", timeout=0.3)
        await client.close()


async def test_cancelled_dial_leaks_nothing() -> None:
    client = TlsTransport(SecretKey.generate(), NETWORK)
    async with fixed_reply_server(None, b"") as address:
        task = asyncio.create_task(client.dial(address, "echo"))
        await leave_time(0.02)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        await client.close()


async def test_dial_to_own_address_fails(node: Node) -> None:
    with pytest.raises(DialError, match="is this node itself"):
        await node.transport.dial(node.transport.addresses[0], "echo")


UNRESOLVABLE = ["a..b:1", f"{'a' * 64}:1", "x\0y:1", f"{'a.' * 127}a:1", f"h:{'1' * 5000}"]


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    "address", ["", "nonsense", "host:", ":1", "h:65536", "::1:80", "h:-1", *UNRESOLVABLE]
)
async def test_invalid_address_is_rejected(address: str) -> None:
    client = TlsTransport(SecretKey.generate(), NETWORK)
    with pytest.raises(DialError, match="is not an address"):
        await client.dial(address, "echo")
    with pytest.raises(ConfigError, match="is not an address"):
        TlsTransport(SecretKey.generate(), NETWORK, listen=address)


async def test_unexpected_resolver_error_becomes_dial_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def refuse(*args: object, **more: object) -> None:
        raise UnicodeError("encoding with 'idna' codec failed")

    monkeypatch.setattr(asyncio.get_running_loop(), "create_connection", refuse, raising=False)
    client = TlsTransport(SecretKey.generate(), NETWORK)
    with pytest.raises(DialError, match="could not be reached"):
        await client.dial("host:1", "echo")


async def test_listening_on_foreign_address_raises_bind_error() -> None:
    foreign = TlsTransport(SecretKey.generate(), NETWORK, listen="192.0.2.1:0")
    with pytest.raises(NetworkError, match=r"cannot listen on .*(requested address|0x2741)"):
        await foreign.start(lambda link: None)


# Dead and slow peers.


def close_future(link: Link) -> asyncio.Future[tuple[int, bool]]:
    ended: asyncio.Future[tuple[int, bool]] = asyncio.get_running_loop().create_future()

    def on_close(code: int, reason: str, died: bool) -> None:
        ended.set_result((code, died))

    link.on_close = on_close
    return ended


async def test_on_close_distinguishes_death_from_close(node: Node) -> None:
    client = TlsTransport(SecretKey.generate(), NETWORK)
    for dies in (True, False):
        link = await client.dial(node.transport.addresses[0], "echo")
        ended = close_future(node.links[-1])
        if dies:
            # Like the kernel for a killed process: close the socket without a close frame.
            link._connection.transport.abort()  # type: ignore[attr-defined]  # a TlsLink
        else:
            link.close()
        assert await ended == ((103, True) if dies else (200, False))
    await client.close()


async def test_peer_that_does_not_read_is_disconnected(
    node: Node, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(connection, "MAX_BACKLOG", 8 << 20)
    client = await node.raw(client_context())
    client.writer.write(hello())
    await client.reader.readexactly(len(hello()))
    link = node.links[0]
    for _ in range(200):
        link.send(bytes(1 << 20))
        await turns()
        if link.closed:
            break
    assert link.closed
    assert "too slow" in caplog.text
    client.writer.transport.abort()
    await node.assert_serving()


async def test_closed_link_stops_lingering_if_peer_does_not_read(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Queued frames are sent before the close, but only for a limited time."""
    monkeypatch.setattr(connection, "LINGER", 0.1)
    client = await node.raw(client_context())
    client.writer.write(hello())
    await client.reader.readexactly(len(hello()))
    link = node.links[0]
    link.send(bytes(16 << 20))
    assert isinstance(link, tls.TlsLink)
    lost = link._connection.lost
    link.close()
    done, _ = await asyncio.wait([lost], timeout=5.0)
    assert done
    client.writer.transport.abort()
    await lost


@pytest.mark.slow
async def test_unread_frames_apply_backpressure(node: Node) -> None:
    links: list[Link] = []
    server = TlsTransport(SecretKey.generate(), NETWORK)
    await server.start(links.append)
    client = TlsTransport(SecretKey.generate(), NETWORK)
    link = await client.dial(server.addresses[0], "p")
    for _ in range(128):
        link.send(bytes(MAX_FIRST_FRAME))
    await until(lambda: link.backlog <= 30 << 20)
    await turns(200)
    assert link.backlog > 8 << 20, "without a reader, most of the data must wait at the sender"
    for _ in range(128):
        assert len(await links[0].receive(5)) == MAX_FIRST_FRAME
    await client.close()
    await server.close()


# Empty frames, keys and channel bindings.


@pytest.mark.slow
async def test_empty_frames_apply_backpressure() -> None:
    arrived: asyncio.Future[Link] = asyncio.get_running_loop().create_future()
    server = TlsTransport(SECRET, NETWORK)
    await server.start(arrived.set_result)
    client = TlsTransport(SecretKey.generate(), NETWORK)
    link = await client.dial(server.addresses[0], "test/1")
    assert isinstance(link, tls.TlsLink)
    unread = await arrived
    for _ in range(8):
        link._connection.write(2**16 * HEADER.pack(0, DATA))
    assert isinstance(unread, tls.TlsLink)
    before = -1
    while before != len(unread._queue):
        before = len(unread._queue)
        await asyncio.sleep(0.2)  # no event signals that the frames have stopped arriving
    assert 0 < before < 2**17
    arrivals = itertools.count(1)
    read = asyncio.Event()

    def arrive(_: bytes) -> None:
        if next(arrivals) == 2**19:
            read.set()

    unread.on_frame = arrive
    await asyncio.wait_for(read.wait(), 20)
    await client.close()
    await server.close()


@needs_linux("/proc")
def test_private_key_is_not_written_to_file_system(monkeypatch: pytest.MonkeyPatch) -> None:
    loaded: list[str] = []
    original = ssl.SSLContext.load_cert_chain

    def record(context: ssl.SSLContext, path: str) -> None:
        loaded.append(path)
        original(context, path)

    monkeypatch.setattr(ssl.SSLContext, "load_cert_chain", record)
    certificates.client_context(SecretKey.generate())
    assert [path.startswith("/proc/self/fd/") for path in loaded] == [True]


def test_certificate_is_deterministic_and_always_valid() -> None:
    assert certificates._leaf(SECRET) == certificates._leaf(SECRET)
    assert certificates._leaf(SECRET).not_valid_before_utc.year == 1970
    assert certificates._leaf(SECRET).not_valid_after_utc.year == 9999


def binding(**changes: bytes) -> Digest:
    from mosaik.transport.frames import compute_binding

    parts = {"a": bytes(32), "b": b"b" * 32, "n1": b"1" * 32, "n2": b"2" * 32, "net": b"n" * 32}
    parts |= changes
    ours, theirs = Hello(parts["net"], parts["n1"], "p"), Hello(parts["net"], parts["n2"], "p")
    return compute_binding(
        PeerId.from_bytes(parts["a"]), PeerId.from_bytes(parts["b"]), ours, theirs
    )


@pytest.mark.parametrize("part", ["a", "b", "n1", "n2", "net"])
def test_binding_depends_on_peers_nonces_and_network(part: str) -> None:
    assert binding() != binding(**{part: b"x" * 32})


def test_socket_is_closed_if_bind_fails() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(NetworkError, match=f"127.0.0.1:{port}"):
            asyncio.run(TlsTransport(SECRET, NETWORK, listen=f"127.0.0.1:{port}").start(print))


# Frame limits set by the protocol.


@pytest.mark.slow_variants
@pytest.mark.parametrize("late", [False, True])
@pytest.mark.parametrize("listens", [False, True])
async def test_limit_frames_rejects_larger_frame(late: bool, listens: bool) -> None:
    """The header is enough to reject a frame, even one that is already partly received."""
    arrived: asyncio.Future[Link] = asyncio.get_running_loop().create_future()

    def accept(link: Link) -> None:
        if listens:
            link.on_frame = refuse_frame
        if not late:
            link.limit_frames(1000)
        arrived.set_result(link)

    server = TlsTransport(SecretKey.generate(), NETWORK)
    client = TlsTransport(SecretKey.generate(), NETWORK)
    await server.start(accept)
    try:
        link = await client.dial(server.addresses[0], "test/1")
        assert isinstance(link, tls.TlsLink)
        link._connection.write(HEADER.pack(100_000, DATA) + bytes(50_000))
        theirs = await arrived
        assert isinstance(theirs, tls.TlsLink)
        if late:
            await until(lambda: theirs._connection._parts)
            theirs.limit_frames(1000)
        with pytest.raises(LinkClosed) as error:
            await link.receive(5.0)
        assert error.value.code == CloseReason.PROTOCOL_VIOLATION
        assert theirs.closed
    finally:
        await client.close()
        await server.close()


def refuse_frame(frame: bytes) -> None:
    raise AssertionError(f"a frame of {len(frame)} bytes arrived")


# Frame limits before a handler is set, and dialling.


@pytest.mark.slow_variants
@pytest.mark.parametrize("listens", [False, True])
async def test_accepted_link_limits_frames_until_handler_is_set(listens: bool) -> None:
    """Before its handshake is done, a peer must not be able to use 20 MiB of memory per link."""
    arrived: asyncio.Future[Link] = asyncio.get_running_loop().create_future()
    got: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    def take(frame: bytes) -> None:
        got.set_result(len(frame))

    def accept(link: Link) -> None:
        if listens:
            link.on_frame = take
        arrived.set_result(link)

    server = TlsTransport(SecretKey.generate(), NETWORK)
    client = TlsTransport(SecretKey.generate(), NETWORK)
    await server.start(accept)
    try:
        link = await client.dial(server.addresses[0], "test/1")
        link.send(bytes(MAX_FIRST_FRAME + 1))
        if listens:
            assert await got == MAX_FIRST_FRAME + 1
        else:
            with pytest.raises(LinkClosed) as error:
                await link.receive(5.0)
            assert error.value.code == CloseReason.PROTOCOL_VIOLATION
            assert (await arrived).closed
    finally:
        await client.close()
        await server.close()


async def test_slow_lookup_does_not_block_default_executor(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A peer that announces a host name controls how long its name server takes."""
    asked, answer = threading.Event(), threading.Event()

    def stalls(*_: object, **__: object) -> list[object]:
        asked.set()
        answer.wait(10)
        raise socket.gaierror("planted by the test")

    monkeypatch.setattr(socket, "getaddrinfo", stalls)
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    client = TlsTransport(SecretKey.generate(), NETWORK)
    with pytest.raises(DialError, match="the DNS lookup timed out"):
        await client.dial("slow.example:4433", "echo", timeout=0.05)
    assert asked.is_set()
    async with asyncio.timeout(5):
        assert await asyncio.to_thread(int) == 0
    answer.set()
    await client.close()


@pytest.mark.parametrize("source", ["10.0.0.1:80", "localhost", ""])
def test_source_must_be_ip_address_without_port(source: str) -> None:
    with pytest.raises(ConfigError, match="write an IP address of this machine, without a port"):
        TlsTransport(SecretKey.generate(), Digest("n"), source=source)


@pytest.mark.slow_variants
@pytest.mark.skipif(
    sys.platform != "linux", reason="other systems assign only 127.0.0.1 to the loopback interface"
)
@pytest.mark.parametrize(("source", "seen"), [("127.0.1.7", "127.0.1.7"), (None, "127.0.0.1")])
async def test_dial_uses_configured_source_address(
    node: Node, source: str | None, seen: str
) -> None:
    client = TlsTransport(SecretKey.generate(), NETWORK, source=source)
    await client.dial(node.transport.addresses[0], "echo")
    (connection,) = client._connections
    assert connection.transport.get_extra_info("sockname")[0] == seen
    await client.close()


async def test_backlog_is_readable_after_peer_closes(
    node: Node,
) -> None:
    """The close frame arrives in the same loop iteration in which a frame was queued."""
    client = TlsTransport(SecretKey.generate(), NETWORK)
    link = await client.dial(node.transport.addresses[0], "echo")
    assert isinstance(link, tls.TlsLink)
    link.send(b"news")
    link._connection.data_received(close_frame(204, "the node shuts down"))
    await turns()
    assert link.closed
    assert link.backlog >= 0
    await client.close()
