"""The proxy holds traffic back silently while a link is cut, and delivers it afterwards."""

import asyncio
import contextlib
import socket
import struct
import sys
from collections.abc import AsyncIterator

import pytest

from mosaik.testing import free_ports
from mosaik.testing.processes import proxy as proxy_module
from mosaik.testing.processes.proxy import Proxy

pytestmark = pytest.mark.skipif(
    sys.platform != "linux", reason="other systems have only 127.0.0.1 on the loopback interface"
)
BOTH = [("a", "b"), ("b", "a")]
#: With this SO_LINGER value, closing resets the connection, as killing a process with unread data
#: does.
RESET = struct.pack("ii", 1, 0)
End = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Link:
    """Two nodes, of which `a` dials `b` through the proxy."""

    def __init__(self) -> None:
        self.front, self.backend = (f"127.0.0.1:{port}" for port in free_ports(2))
        self.proxy = Proxy({"b": (self.front, self.backend)}, {"127.0.1.1": "a"})
        self.arrived: asyncio.Queue[End] = asyncio.Queue()
        self._server: asyncio.Server | None = None
        self._ends: list[End] = []

    async def serve(self) -> None:
        async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self._ends.append((reader, writer))
            await self.arrived.put((reader, writer))

        host, _, port = self.backend.rpartition(":")
        self._server = await asyncio.start_server(accept, host, int(port))

    async def dial(self, source: str = "127.0.1.1") -> End:
        host, _, port = self.front.rpartition(":")
        end = await asyncio.open_connection(host, int(port), local_addr=(source, 0))
        self._ends.append(end)
        return end

    async def connected(self) -> tuple[End, End]:
        end = await self.dial()
        return end, await self.arrived.get()

    async def close(self) -> None:
        for _, writer in self._ends:
            writer.transport.abort()
        await self.proxy.close()
        if self._server is not None:
            self._server.close()
            await self._server.wait_closed()


@pytest.fixture
async def link() -> AsyncIterator[Link]:
    fixture = Link()
    await fixture.serve()
    await fixture.proxy.start()
    yield fixture
    await fixture.close()


async def assert_silent(end: End) -> None:
    """Assert that nothing arrives within about a hundred times the proxy's normal latency."""
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(end[0].read(1), 0.1)


async def test_held_back_data_arrives_in_order_after_heal(link: Link) -> None:
    a, b = await link.connected()
    link.proxy.cut(BOTH)
    a[1].write(b"one ")
    await assert_silent(b)
    a[1].write(b"two")
    a[1].write_eof()
    link.proxy.heal()
    assert await b[0].read() == b"one two"


async def test_one_way_cut_leaves_other_direction_open(link: Link) -> None:
    a, b = await link.connected()
    link.proxy.cut([("a", "b")])
    a[1].write(b"unheard")
    b[1].write(b"heard")
    assert await a[0].readexactly(5) == b"heard"
    await assert_silent(b)


async def test_new_connection_waits_until_heal(link: Link) -> None:
    link.proxy.cut([("b", "a")])
    a = await link.dial()
    a[1].write(b"hello")
    await assert_silent(a)
    assert link.arrived.empty()
    link.proxy.heal()
    reader, _ = await link.arrived.get()
    assert await reader.readexactly(5) == b"hello"


async def test_unknown_source_is_never_cut(link: Link) -> None:
    link.proxy.cut(BOTH)
    _, writer = await link.dial("127.0.0.1")
    writer.write(b"hello")
    reader, _ = await link.arrived.get()
    assert await reader.readexactly(5) == b"hello"


@pytest.mark.parametrize("dialler", [True, False])
@pytest.mark.parametrize("sends", [True, False])
async def test_connection_reset_is_held_back_until_heal(
    link: Link, dialler: bool, sends: bool
) -> None:
    a, b = await link.connected()
    victim, survivor = (a, b) if dialler else (b, a)
    link.proxy.cut(BOTH)
    connection: socket.socket = victim[1].get_extra_info("socket")
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
    victim[1].transport.abort()
    if sends:
        survivor[1].write(b"are you there?")
    await assert_silent(survivor)
    link.proxy.heal()
    async with asyncio.timeout(5):
        with contextlib.suppress(ConnectionResetError):
            assert await survivor[0].read() == b""


async def test_connection_to_stopped_node_is_closed(link: Link) -> None:
    link.proxy._nodes = {"b": (link.front, f"127.0.0.1:{free_ports(1)[0]}")}  # type: ignore[misc]  # overrides a Final attribute
    reader, _ = await link.dial()
    async with asyncio.timeout(5):
        assert await reader.read() == b""


@pytest.mark.parametrize("iterations", range(8))
async def test_close_leaves_no_connection_open_that_has_just_arrived(
    link: Link, iterations: int
) -> None:
    """A leaked socket keeps the dialler waiting, or raises `ResourceWarning` once it is collected."""
    host, _, port = link.front.rpartition(":")
    link.proxy.cut(BOTH)
    with socket.create_connection((host, int(port)), 5, ("127.0.1.1", 0)) as dialler:
        for _ in range(iterations):
            await asyncio.sleep(0)
        await link.proxy.close()
        with contextlib.suppress(ConnectionResetError):
            assert dialler.recv(1) == b""  # It blocks, as the loop stops after a close.


async def test_failed_start_leaves_no_listener() -> None:
    free, taken = free_ports(2)
    with socket.create_server(("127.0.0.1", taken)):
        nodes = {"a": (f"127.0.0.1:{free}", ""), "b": (f"127.0.0.1:{taken}", "")}
        proxy = Proxy(nodes, {})
        with pytest.raises(OSError, match="Address already in use"):
            await proxy.start()
        assert not proxy.is_running
    socket.create_server(("127.0.0.1", free)).close()


async def test_silence_assertion_fails_when_proxy_ignores_cuts(
    link: Link, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def passes(*_: object) -> None: ...

    monkeypatch.setattr(proxy_module.Proxy, "_wait_until_connected", passes)
    a, b = await link.connected()
    link.proxy.cut(BOTH)
    a[1].write(b"!")
    with pytest.raises(pytest.fail.Exception):
        await assert_silent(b)
