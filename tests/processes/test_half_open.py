"""A thousand strangers who begin to speak and stop, each somewhere else."""

from __future__ import annotations

import asyncio
import ssl
from pathlib import Path
from typing import Final

import pytest

from mosaik.groups.bonds.wire import PROTOCOL
from mosaik.machines import Map
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import SecretKey
from mosaik.testing import Cluster
from mosaik.transport import certificates, tls
from mosaik.transport.frames import Hello
from tests.processes.test_cluster import FAST

STRANGERS: Final = 1000
Link = tuple[asyncio.StreamReader, asyncio.StreamWriter]
#: Sockets that a node keeps of those who have not said hello, and whose first frame has not come; what it has
#: besides; and KiB of memory that they may take.
_CONNECTIONS: Final = tls.MAX_HALF_OPEN + 256 + 50
_MEMORY: Final = 64 * 1024


def memory(pid: int) -> int:
    """The most that a process ever had in memory, in KiB."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0])


def descriptors(pid: int) -> int:
    return len(list(Path(f"/proc/{pid}/fd").iterdir()))


async def stall(address: str, context: ssl.SSLContext | None, said: bytes) -> Link | None:
    """A connection that gets so far and stays there; None if the node closed it before."""
    host, _, port = address.rpartition(":")
    try:
        reader, writer = await asyncio.open_connection(
            host, int(port), ssl=context, server_hostname="" if context else None
        )
    except (OSError, ssl.SSLError):
        return None
    writer.write(said)
    return reader, writer


async def ended(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Waits until the node has closed it."""
    try:
        await reader.read()
    except (OSError, ssl.SSLError):
        pass
    finally:
        writer.transport.abort()


@pytest.mark.slow
async def test_a_thousand_half_open_connections_cost_a_bounded_lot(tmp_path: Path) -> None:
    async with Cluster(tmp_path, nodes=1, consensus=FAST) as cluster:
        await cluster.wait_online()
        [node] = cluster.nodes
        network = Digest(node.settings["network"]["name"])
        before, pid = memory(node.process.pid), node.process.pid
        contexts = [certificates.client_context(SecretKey.generate()) for _ in range(50)]
        hello = Hello.fresh(network, PROTOCOL).frame()
        links: list[Link | None] = []
        for batch in range(0, STRANGERS, 100):
            # Half before TLS, a fifth before the hello, the others before the group's handshake.
            numbers = range(batch, batch + 100)
            links += await asyncio.gather(
                *(stall(node.address, None, b"") for _ in numbers[:50]),
                *(stall(node.address, contexts[n % 50], b"") for n in numbers[50:70]),
                *(stall(node.address, contexts[n % 50], hello) for n in numbers[70:]),
            )
            await node.execute(Map.Insert(f"key-{batch}", "served"))
            assert descriptors(pid) < _CONNECTIONS
        async with asyncio.timeout(10):
            await asyncio.gather(*(ended(*link) for link in links if link is not None))
        assert memory(pid) - before < _MEMORY
        assert len(await node.query(Map.Items())) == STRANGERS / 100
