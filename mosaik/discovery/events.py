"""The events that report changes in a node's `Catalog`, and their iterator."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from typing import Final
from weakref import WeakSet

import msgspec

from mosaik._util.logging import get_logger
from mosaik.primitives.ids import PeerId
from mosaik.primitives.peer import PeerEntry

log = get_logger("mosaik.discovery")


class PeerDiscovered(msgspec.Struct, frozen=True):
    """A peer was added to the catalog."""

    entry: PeerEntry


class PeerUpdated(msgspec.Struct, frozen=True):
    """A known peer changed or renewed its entry, the description of itself that it gossips."""

    entry: PeerEntry


class PeerDeparted(msgspec.Struct, frozen=True):
    """A peer was removed from the catalog: it departed, its entry expired, or it was evicted."""

    peer: PeerId


PeerEvent = PeerDiscovered | PeerUpdated | PeerDeparted


class EventReaders:
    """The open `Events` iterators of one node, each of which receives every peer event."""

    def __init__(self) -> None:
        #: Weak, because leaving an `async for` with `break` does not close the iterator.
        self.open: Final[WeakSet[Events]] = WeakSet()
        #: Keeps an iterator alive while it is awaited, and with it the task that waits.
        self.awaited: Final[set[Events]] = set()

    def publish(self, event: PeerEvent) -> None:
        for reader in self.open:
            reader._push(event)  # pyright: ignore[reportPrivateUsage]

    def close(self) -> None:
        for reader in list(self.open):
            reader.close()


class Events(AsyncIterator[PeerEvent]):
    """An asynchronous iterator over peer events. `Discovery.events` returns it.

    It ends when the node closes, and unsubscribes when it is garbage-collected.

    Attributes:
        lost: The number of events dropped because the reader was too slow. The oldest are dropped.
    """

    def __init__(self, backlog: int, readers: EventReaders) -> None:
        self.lost = 0
        self._backlog: Final = backlog
        self._queue: deque[PeerEvent] = deque()
        self._ready = asyncio.Event()
        self._readers: Final = readers
        readers.open.add(self)

    def _push(self, event: PeerEvent) -> None:
        if len(self._queue) >= self._backlog:
            self._queue.popleft()
            if not self.lost:
                log.warning("a reader of discovery events is too slow; dropping the oldest events")
            self.lost += 1
        self._queue.append(event)
        self._ready.set()

    def close(self) -> None:
        """End the iteration after the events that are already queued."""
        self._readers.open.discard(self)
        self._ready.set()

    async def __anext__(self) -> PeerEvent:
        while not self._queue:
            if self not in self._readers.open:
                raise StopAsyncIteration
            self._ready.clear()
            self._readers.awaited.add(self)
            try:
                await self._ready.wait()
            finally:
                self._readers.awaited.discard(self)
        return self._queue.popleft()
