"""What the tests of streams share.

They run no group, so they start plain nodes and do not use `members`.
"""

from typing import Any, Final

import msgspec

from mosaik import GroupKey, Network, PeerId
from mosaik.discovery import DiscoveryConfig
from mosaik.streams import Consumer, ConsumerBuilder, Gap, ProducerBuilder, wire
from mosaik.transport import MemoryHub

KEY: Final = GroupKey.from_secret("the key of the tests' streams")


class Tick(msgspec.Struct):
    pair: str
    prices: list[float]


class Nodes:
    """Starts nodes on one hub, each of which knows the first."""

    def __init__(self) -> None:
        self.hub = MemoryHub()
        self.started: list[Network] = []

    async def start(self, **arguments: Any) -> Network:
        node = Network(
            "streams",
            transport=self.hub.bind,
            bootstrap=[it for each in self.started[:1] for it in each.addresses],
            discovery=DiscoveryConfig(initial_backoff=0.01),
            **arguments,
        )
        await node.start()
        self.started.append(node)
        return node

    async def pair(self) -> tuple[Network, Network]:
        return await self.start(), await self.start()

    def cut_channels(self, peer: PeerId) -> None:
        """End the channels of a node without a close frame, and lose what they were carrying."""
        for link in list(self.hub.links):
            if link.protocol == wire.PROTOCOL and link._owner.peer == peer:
                link._outbox.clear()
                link.abort()

    async def close(self) -> None:
        self.hub.heal()
        for node in reversed(self.started):
            await node.close()


def producer_of(node: Network) -> ProducerBuilder[int]:
    return node.streams().producer(int, name="numbers", key=KEY)


def consumer_of(node: Network) -> ConsumerBuilder[int]:
    return node.streams().consumer(int, name="numbers", key=KEY)


class Reader:
    """Reads consecutive numbers, and checks that the gaps account for exactly those that are missing."""

    def __init__(self, builder: ConsumerBuilder[int]) -> None:
        self.next = 0
        self.gaps: list[Gap] = []
        self.consumer: Consumer[int] = builder.on_gap(self._on_gap).build()

    def _on_gap(self, gap: Gap) -> None:
        self.gaps.append(gap)
        self.next += gap.count

    async def read_to(self, end: int) -> None:
        while self.next < end:
            self._check(await self.consumer.recv())

    def drain(self) -> int:
        while (number := self.consumer.try_recv()) is not None:
            self._check(number)
        return self.next

    def _check(self, number: int) -> None:
        assert number == self.next
        self.next += 1
