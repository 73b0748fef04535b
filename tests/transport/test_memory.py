"""The memory transport: partitions, crashes and determinism."""

import asyncio

import pytest

from mosaik.errors import DialError
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import SecretKey
from mosaik.transport import Link, MemoryHub, MemoryTransport
from tests.waiting import turns

NETWORK = Digest("tests")


class Fixture:
    """Several transports on one hub, and the links that they accepted."""

    def __init__(self, count: int) -> None:
        self.hub = MemoryHub()
        secrets = [SecretKey.from_bytes(bytes([n + 1]) * 32) for n in range(count)]
        self.nodes = [self.hub.bind(secret, NETWORK) for secret in secrets]
        self.links: list[Link] = []

    async def start(self) -> list[MemoryTransport]:
        for node in self.nodes:
            await node.start(self.links.append)
        return self.nodes


async def test_partition_delays_frames_until_healed() -> None:
    fixture = Fixture(2)
    one, two = await fixture.start()
    link = await one.dial(two.address, "p")
    fixture.hub.separate(one.peer, two.peer)
    link.send(b"first")
    link.close(204, "bye")
    await turns(20)
    other = fixture.links[0]
    assert not other.closed
    with pytest.raises(TimeoutError):
        await other.receive(0.001)
    fixture.hub.heal()
    assert await other.receive(1) == b"first"
    await turns(20)
    assert other.closed
    assert not fixture.hub.links


async def test_dial_across_partition_waits_until_healed() -> None:
    fixture = Fixture(2)
    one, two = await fixture.start()
    fixture.hub.partition([one.peer], [two.peer])
    with pytest.raises(DialError, match=r"did not answer within 0\.01 s"):
        await one.dial(two.address, "p", timeout=0.01)
    dialling = asyncio.create_task(one.dial(two.address, "p"))
    await turns(20)
    assert not dialling.done()
    fixture.hub.heal()
    assert (await dialling).remote == two.peer


async def test_partition_supports_several_sides() -> None:
    fixture = Fixture(4)
    peers = [node.peer for node in await fixture.start()]
    fixture.hub.partition(peers[:1], peers[1:2], peers[2:3])
    connected = {
        (a, b) for a in range(4) for b in range(4) if fixture.hub.connected(peers[a], peers[b])
    }
    assert connected == {(n, n) for n in range(4)} | {(n, 3) for n in range(3)} | {
        (3, n) for n in range(3)
    }
    fixture.hub.heal()
    fixture.hub.isolate(peers[0])
    assert not any(fixture.hub.connected(peers[0], other) for other in peers[1:])
    assert fixture.hub.connected(peers[1], peers[2])


async def test_crash_is_seen_across_partition_only_after_healing() -> None:
    fixture = Fixture(3)
    one, two, three = await fixture.start()
    links = [await node.dial(one.address, "p") for node in (two, three)]
    fixture.hub.separate(one.peer, three.peer)
    ends: list[tuple[int, bool]] = []
    for number, link in enumerate(links):

        def on_close(code: int, reason: str, died: bool, number: int = number) -> None:
            ends.append((number, died))

        link.on_close = on_close
    fixture.hub.crash(one.peer)
    await turns(20)
    assert ends == [(0, True)]
    with pytest.raises(DialError, match="nothing listens"):
        await two.dial(one.address, "p")
    fixture.hub.heal()
    await turns(20)
    assert ends == [(0, True), (1, True)]


def test_memory_transport_is_deterministic() -> None:
    """Two runs with the same keys produce the same trace."""

    async def run() -> list[tuple[str, bytes, bytes]]:
        fixture = Fixture(3)
        nodes = await fixture.start()
        trace: list[tuple[str, bytes, bytes]] = []

        def listen(name: str, link: Link) -> None:
            def on_frame(frame: bytes) -> None:
                trace.append((name, frame, link.binding))
                if len(trace) < 200:
                    link.send(frame + b".")

            link.on_frame = on_frame

        for a in nodes:
            for b in nodes:
                if a is not b:
                    link = await a.dial(b.address, "p")
                    listen("dialled", link)
                    listen("accepted", fixture.links[-1])
                    link.send(b"x")
        fixture.hub.separate(nodes[0].peer, nodes[1].peer)
        await turns(20)
        fixture.hub.heal()
        await turns(300)
        return trace

    assert asyncio.run(run()) == asyncio.run(run())
