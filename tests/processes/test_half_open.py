"""A thousand unauthenticated peers that stall at different stages of the handshake."""

import asyncio
import ssl
from pathlib import Path
from typing import Final

import pytest

from mosaik.machines import Map
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import SecretKey
from mosaik.replica.bonds.wire import PROTOCOL
from mosaik.testing import Cluster
from mosaik.transport import certificates, tls
from mosaik.transport.frames import Hello
from tests.processes.support.timing import FAST

PEERS: Final = 1000
Link = tuple[asyncio.StreamReader, asyncio.StreamWriter]
#: Limits for the node. Descriptors: connections before the hello, those before the first frame, and
#: the node's other files. Memory: growth in KiB.
_CONNECTIONS: Final = tls.MAX_HALF_OPEN + 256 + 50
_MEMORY: Final = 64 * 1024


def memory(pid: int) -> int:
    """Return a process's peak resident memory, in KiB."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0])


def descriptors(pid: int) -> int:
    return len(list(Path(f"/proc/{pid}/fd").iterdir()))


async def stall(address: str, context: ssl.SSLContext | None, data: bytes) -> Link | None:
    """Open a connection, send these bytes and stall. Return None if the node closed it first."""
    host, _, port = address.rpartition(":")
    try:
        reader, writer = await asyncio.open_connection(
            host, int(port), ssl=context, server_hostname="" if context else None
        )
    except OSError, ssl.SSLError:
        return None
    writer.write(data)
    return reader, writer


async def wait_closed(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Wait until the node closes the connection."""
    try:
        await reader.read()
    except OSError, ssl.SSLError:
        pass
    finally:
        writer.transport.abort()


@pytest.mark.campaign
async def test_half_open_connections_use_bounded_descriptors_and_memory(tmp_path: Path) -> None:
    async with Cluster(tmp_path, nodes=1, consensus=FAST) as cluster:
        await cluster.wait_online()
        [node] = cluster.nodes
        network = Digest(node.settings["network"]["name"])
        before, pid = memory(node.process.pid), node.process.pid
        contexts = [certificates.client_context(SecretKey.generate()) for _ in range(50)]
        hello = Hello.fresh(network, PROTOCOL).frame()
        links: list[Link | None] = []
        for batch in range(0, PEERS, 100):
            # Half stall before TLS, a fifth before the hello, and the rest before the group's
            # handshake.
            numbers = range(batch, batch + 100)
            links += await asyncio.gather(
                *(stall(node.address, None, b"") for _ in numbers[:50]),
                *(stall(node.address, contexts[n % 50], b"") for n in numbers[50:70]),
                *(stall(node.address, contexts[n % 50], hello) for n in numbers[70:]),
            )
            await node.execute(Map.Insert(f"key-{batch}", "served"))
            assert descriptors(pid) < _CONNECTIONS
        async with asyncio.timeout(10):
            await asyncio.gather(*(wait_closed(*link) for link in links if link is not None))
        assert memory(pid) - before < _MEMORY
        assert len(await node.query(Map.Items())) == PEERS / 100
