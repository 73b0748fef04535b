"""A TCP proxy between the nodes of a cluster that can block traffic per pair of nodes.

Theory of operation
-------------------
Each node listens on a private port, advertises the proxy's port instead, and dials from its own
loopback address. The proxy therefore knows the source and the target of every connection.

While a link is cut, the proxy holds its data back, and delivers it in order when the link heals, as
TCP would after a partition. Neither end is notified, and a new connection gets no response. TLS
runs end to end between the nodes, so the proxy can only delay traffic.

A cluster runs its proxy in a thread. Otherwise a test that blocks its own event loop would cut
every link.
"""

import asyncio
import socket
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from threading import Thread
from typing import Any, Final

from mosaik._system.descriptors import new_socket
from mosaik._system.sockets import allow_rebinding
from mosaik._util.logging import get_logger
from mosaik.transport.listener import Listener

log = get_logger("mosaik.testing")

_CHUNK: Final = 64 * 1024


class Proxy:
    """A relay for connections between nodes, which it identifies by their source addresses.

    Args:
        nodes: For each node name, the proxy's address for that node and the node's own address.
        sources: Node names by source address. Connections from other addresses are never cut.
    """

    def __init__(self, nodes: Mapping[str, tuple[str, str]], sources: Mapping[str, str]) -> None:
        self._nodes: Final = nodes
        self._sources: Final = sources
        self._listeners: list[Listener] = []
        self._relays: set[asyncio.Task[None]] = set()
        self._cut: set[tuple[str, str]] = set()
        self._healed = asyncio.Event()

    @property
    def is_running(self) -> bool:
        return bool(self._listeners)

    async def start(self) -> None:
        """Listen on the proxy address of every node.

        Raises:
            OSError: An address cannot be bound. No listener is left open.
        """
        self._healed = asyncio.Event()  # A previous run may have used a different event loop.
        try:
            for name, (address, _) in self._nodes.items():
                # Not `asyncio.start_server`, which leaks a connection that arrives while it closes.
                accept = partial(self._accept, name)
                warn = partial(log.warning, "the proxy of %s cannot accept a connection: %s", name)
                self._listeners.append(Listener(_listen_on(address), accept, warn))
        except OSError:
            await self.close()
            raise

    async def close(self) -> None:
        while self._listeners:
            self._listeners.pop().close()
        # A relay that is cancelled before its first step would close nothing.
        await asyncio.sleep(0)
        relays = list(self._relays)
        for relay in relays:
            relay.cancel()
        await asyncio.gather(*relays, return_exceptions=True)

    def cut(self, pairs: Iterable[tuple[str, str]]) -> None:
        """Block traffic from the first node to the second node of each pair."""
        self._cut.update(pairs)

    def heal(self) -> None:
        """Remove all cuts and deliver the data that was held back."""
        self._cut.clear()
        healed, self._healed = self._healed, asyncio.Event()
        healed.set()

    async def _wait_until_connected(self, source: str, target: str) -> None:
        while (source, target) in self._cut:
            await self._healed.wait()

    def _accept(self, target: str, connection: socket.socket) -> None:
        task = asyncio.create_task(self._relay(target, connection), name=f"relay to {target}")
        self._relays.add(task)
        task.add_done_callback(self._relays.discard)

    async def _relay(self, target: str, connection: socket.socket) -> None:
        reader, writer = await asyncio.open_connection(sock=connection)
        source_host, *_ = writer.get_extra_info("peername") or ("",)  # None after a reset.
        source = self._sources.get(source_host, "")
        upstream: asyncio.StreamWriter | None = None
        try:
            await self._wait_until_connected(source, target)
            await self._wait_until_connected(target, source)
            host, _, port = self._nodes[target][1].rpartition(":")
            upstream_reader, upstream = await asyncio.open_connection(host, int(port))
            async with asyncio.TaskGroup() as both:
                both.create_task(self._pump(source, target, reader, upstream, writer))
                both.create_task(self._pump(target, source, upstream_reader, writer, upstream))
        except OSError:
            pass  # The target is not running. Closing the connection below tells the source.
        finally:
            for end in (writer, upstream):
                if end is not None:
                    end.transport.abort() if end.transport.is_closing() else end.close()

    async def _pump(
        self,
        source: str,
        target: str,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        source_writer: asyncio.StreamWriter,
    ) -> None:
        """Forward data from the source to the target.

        A close or reset is held back like data: the other end sees it only once the link has
        healed.
        """
        try:
            while data := await reader.read(_CHUNK):
                await self._wait_until_connected(source, target)
                if not await _try_send(writer, data):
                    await self._wait_until_connected(target, source)
                    source_writer.transport.abort()
                    return
        except OSError:  # The connection to the source broke.
            await self._wait_until_connected(source, target)
            writer.transport.abort()
            return
        await self._wait_until_connected(source, target)
        with suppress(OSError):
            writer.write_eof()


def _listen_on(address: str) -> socket.socket:
    host, _, port = address.rpartition(":")
    listening = new_socket(socket.AF_INET, protocol=socket.IPPROTO_TCP)
    try:
        allow_rebinding(listening)
        listening.bind((host, int(port)))
        listening.listen()
    except OSError as error:
        listening.close()
        raise OSError(
            error.errno, f"the proxy cannot listen on {address}: {error.strerror}"
        ) from error
    return listening


async def _try_send(writer: asyncio.StreamWriter, data: bytes) -> bool:
    """Send data, and return False if the connection is broken."""
    try:
        writer.write(data)
        await writer.drain()
    except OSError:
        return False
    return True


class ProxyThread:
    """A `Proxy` that runs on its own event loop in a background thread."""

    def __init__(self, proxy: Proxy) -> None:
        self._proxy: Final = proxy
        self._loop: asyncio.AbstractEventLoop | None = None

    @property
    def is_running(self) -> bool:
        return self._loop is not None

    async def start(self) -> None:
        """Start the thread and the proxy.

        Raises:
            OSError: An address cannot be bound. No listener or thread is left behind.
        """
        self._loop = asyncio.new_event_loop()
        Thread(target=self._run, args=(self._loop,), name="mosaik-proxy", daemon=True).start()
        starting = asyncio.run_coroutine_threadsafe(self._proxy.start(), self._loop)
        try:
            await asyncio.wrap_future(starting)
        except BaseException:  # Stop the thread on cancellation too.
            self.close()
            raise

    def _run(self, loop: asyncio.AbstractEventLoop) -> None:
        loop.run_forever()
        loop.close()

    def close(self) -> None:
        loop, self._loop = self._loop, None
        if loop is not None:
            asyncio.run_coroutine_threadsafe(self._proxy.close(), loop).result()
            loop.call_soon_threadsafe(loop.stop)

    def cut(self, pairs: Iterable[tuple[str, str]]) -> None:
        self._call_in_loop(self._proxy.cut, pairs)

    def heal(self) -> None:
        self._call_in_loop(self._proxy.heal)

    def _call_in_loop(self, action: Callable[..., None], *arguments: Any) -> None:
        """Run `action` on the proxy's loop and wait, so that data sent after a cut cannot slip through."""

        async def call() -> None:
            action(*arguments)

        if self._loop is None:
            action(*arguments)
        else:
            asyncio.run_coroutine_threadsafe(call(), self._loop).result()


def source_address(number: int) -> str:
    """Return the loopback address from which node `number` dials. The proxy identifies it by that."""
    return f"127.0.1.{number}"


def missing_source_addresses(count: int) -> list[str]:
    """Return those loopback addresses for `count` nodes that this system cannot bind.

    Each node dials from its own address in 127.0.1.x, but by default macOS has only 127.0.0.1.
    """
    missing: list[str] = []
    for address in map(source_address, range(1, count + 1)):
        with socket.socket() as probe:
            try:
                probe.bind((address, 0))
            except OSError:
                missing.append(address)
    return missing
