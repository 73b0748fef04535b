"""An echo server, and raw clients that can send it arbitrary bytes."""

import asyncio
import ssl
from typing import NamedTuple

from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import SecretKey
from mosaik.transport import Link, TlsTransport, certificates
from mosaik.transport.frames import HEADER, Hello

__all__ = ["NETWORK", "SECRET", "Node", "RawClient", "client_context", "hello", "close_code"]

NETWORK = Digest("tests")
SECRET = SecretKey.from_bytes(bytes(32))


class Node(NamedTuple):
    """A TLS transport that echoes every frame."""

    transport: TlsTransport
    links: list[Link]

    @property
    def port(self) -> int:
        return int(self.transport.addresses[0].rpartition(":")[2])

    async def assert_serving(self) -> None:
        """Assert that a well-behaved peer can still connect and get an echo."""
        honest = TlsTransport(SecretKey.generate(), NETWORK)
        link = await honest.dial(self.transport.addresses[0], "echo", expect=self.transport.peer)
        link.send(b"still there?")
        assert await link.receive(5) == b"still there?"
        await honest.close()

    async def raw(
        self, context: ssl.SSLContext | None = None, source: str = "127.0.0.1"
    ) -> RawClient:
        reader, writer = await asyncio.open_connection(
            "127.0.0.1",
            self.port,
            ssl=context,
            server_hostname="" if context else None,
            local_addr=(source, 0),
        )
        return RawClient(reader, writer)


class RawClient(NamedTuple):
    """A client that sends arbitrary bytes."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    @property
    def address(self) -> str:
        """The client's address as the server sees it."""
        host, port = self.writer.get_extra_info("sockname")[:2]
        return f"{host}:{port}"

    async def end(self) -> bytes:
        """Return everything that the server sends until it closes the connection."""
        async with asyncio.timeout(10):
            try:
                return await self.reader.read()
            except ConnectionError, ssl.SSLError:
                return b""
            finally:
                self.writer.transport.abort()


def client_context() -> ssl.SSLContext:
    return certificates.client_context(SecretKey.generate())


def hello(network: Digest = NETWORK) -> bytes:
    return Hello.fresh(network, "echo").frame()


def close_code(data: bytes) -> int:
    """Return the code of the close frame in `data`."""
    size, kind = HEADER.unpack_from(data)
    assert kind == 1, data
    assert len(data) == HEADER.size + size
    return int.from_bytes(data[HEADER.size :][:4], "big")
