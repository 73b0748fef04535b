"""Discovery fixtures: nodes on a memory hub, with a clock that tests can set."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from pathlib import Path
from typing import Any

import pytest

from mosaik.discovery import DiscoveryConfig
from mosaik.discovery.discovery import DiscoveryService
from mosaik.discovery.wire import PROTOCOL, Message, codec
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import PeerEntry, PeerVersion, SecretKey, SignedPeerEntry
from mosaik.transport import Link, MemoryHub, MemoryTransport
from tests.waiting import turns, until

NETWORK = Digest("tests")


class Clock:
    """The wall clock, in milliseconds."""

    def __init__(self) -> None:
        self.ms = 1_700_000_000_000

    def __call__(self) -> int:
        return self.ms


class Node:
    """A node with a memory transport. `discovery` is set by `start`."""

    def __init__(
        self, net: Net, secret: SecretKey, address_book: Path | None, **settings: Any
    ) -> None:
        self.net = net
        self.secret = secret
        self.peer = secret.peer
        self.address_book = address_book
        self.settings = settings
        self.transport: MemoryTransport = net.hub.bind(secret, NETWORK)
        self.discovery: DiscoveryService

    async def start(self, bootstrap: Iterable[str], now_ms: Callable[[], int]) -> None:
        await self.transport.start(lambda link: self.discovery.accept(link))
        self.discovery = DiscoveryService(
            self.secret,
            NETWORK,
            self.transport,
            bootstrap=bootstrap,
            address_book=self.address_book,
            config=DiscoveryConfig(initial_backoff=0.01, max_backoff=0.05, **self.settings),
            now_ms=now_ms,
        )
        await self.discovery.start()

    @property
    def address(self) -> str:
        return self.transport.address

    def knows(self, *peers: PeerId) -> bool:
        return all(peer in self.discovery.catalog() for peer in peers)

    async def close(self) -> None:
        await self.discovery.close()
        await self.transport.close()

    async def crash(self) -> None:
        """Stop without sending a departure."""
        self.net.hub.crash(self.peer)
        await self.discovery.close()


class Attacker:
    """A peer that can send arbitrary messages. It collects incoming messages in `received`."""

    def __init__(self, net: Net, secret: SecretKey | None = None) -> None:
        self.net = net
        self.secret = secret or SecretKey.generate()
        self.peer = self.secret.peer
        self.transport = net.hub.bind(self.secret, NETWORK)
        self.received: list[Message] = []
        self.close_future: asyncio.Future[tuple[int, str, bool]]
        self.link: Link

    async def dial(self, node: Node) -> Link:
        self.link = await self.transport.dial(node.address, PROTOCOL)
        self.link.on_frame = self._receive
        self.close_future = asyncio.get_running_loop().create_future()

        def on_close(code: int, reason: str, died: bool) -> None:
            self.close_future.set_result((code, reason, died))

        self.link.on_close = on_close
        return self.link

    def _receive(self, frame: bytes) -> None:
        self.received.append(codec.decode(frame))

    def send(self, *messages: Message) -> None:
        for message in messages:
            self.link.send(codec.encode(message))

    def entry(self, start: int | None = None, update: int | None = None, **more: Any) -> PeerEntry:
        start = self.net.clock.ms if start is None else start
        version = PeerVersion(start, start if update is None else update)
        more.setdefault("network", NETWORK)
        return PeerEntry(version=version, peer=self.peer, **more)

    def signed(self, start: int | None = None, **more: Any) -> SignedPeerEntry:
        return self.entry(start, **more).sign(self.secret)


class Net:
    """An in-memory network of nodes that share a clock."""

    def __init__(self) -> None:
        self.hub = MemoryHub()
        self.clock = Clock()
        self.nodes: list[Node] = []

    async def node(
        self,
        bootstrap: Iterable[str | Node] = (),
        *,
        secret: SecretKey | None = None,
        now_ms: Callable[[], int] | None = None,
        address_book: Path | None = None,
        **settings: Any,
    ) -> Node:
        node = Node(self, secret or SecretKey.generate(), address_book, **settings)
        known = [first if isinstance(first, str) else first.address for first in bootstrap]
        await node.start(known, now_ms or self.clock)
        self.nodes.append(node)
        return node

    async def full(self, count: int, **settings: Any) -> list[Node]:
        """Start `count` nodes and wait until they all know each other."""
        first = await self.node(**settings)
        nodes = [first, *[await self.node([first], **settings) for _ in range(count - 1)]]
        peers = [node.peer for node in nodes]
        await until(lambda: all(node.knows(*peers) for node in nodes))
        return nodes

    async def close(self) -> None:
        for node in self.nodes:
            await node.close()


async def settle() -> None:
    """Run the event loop until all in-flight messages are handled. It does not wait for timers."""
    await turns(200)


@pytest.fixture
async def net() -> AsyncIterator[Net]:
    fixture = Net()
    yield fixture
    await fixture.close()
