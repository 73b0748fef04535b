"""Peer events, delivered by callback or through an asynchronous iterator."""

from __future__ import annotations

import asyncio
import logging
import weakref
from collections import deque
from collections.abc import AsyncIterator, Callable
from typing import Final, Generic, TypeVar

import msgspec

from mosaik.primitives.ids import PeerId
from mosaik.primitives.peer import PeerEntry

log = logging.getLogger("mosaik.discovery")


class PeerDiscovered(msgspec.Struct, frozen=True):
    """A peer was added to the catalog."""

    entry: PeerEntry


class PeerUpdated(msgspec.Struct, frozen=True):
    """A known peer changed or renewed its entry."""

    entry: PeerEntry


class PeerDeparted(msgspec.Struct, frozen=True):
    """A peer was removed from the catalog: it departed, its entry expired, or it was evicted."""

    peer: PeerId


PeerEvent = PeerDiscovered | PeerUpdated | PeerDeparted

T = TypeVar("T")


class Subscribers(Generic[T]):
    """A list of callbacks, which are called in order of subscription."""

    def __init__(self) -> None:
        self._callbacks: dict[object, Callable[[T], None]] = {}
        #: Strong references to the iterators that a reader is waiting on, to keep them alive.
        self.waiting: Final[set[object]] = set()

    def add(self, callback: Callable[[T], None]) -> Callable[[], None]:
        """Subscribe a callback. Return a function that unsubscribes."""
        token = object()
        self._callbacks[token] = callback

        def cancel() -> None:
            self._callbacks.pop(token, None)

        return cancel

    def publish(self, event: T) -> None:
        """Call every callback. An exception is reported to the event loop and does not affect the others."""
        for callback in list(self._callbacks.values()):
            try:
                callback(event)
            except Exception as error:  # noqa: BLE001 - reported to the event loop
                asyncio.get_running_loop().call_exception_handler(
                    {"message": "a subscriber of discovery raised", "exception": error}
                )


class Events(AsyncIterator[PeerEvent]):
    """An asynchronous iterator over the peer events that occur after its creation.

    It ends when discovery closes, and unsubscribes when it is garbage-collected.

    Attributes:
        lost: The number of events dropped because the reader was too slow. The oldest are dropped.
    """

    def __init__(self, subscribers: Subscribers[PeerEvent], backlog: int) -> None:
        self.lost = 0
        self._backlog: Final = backlog
        self._queue: deque[PeerEvent] = deque()
        self._ready = asyncio.Event()
        self._closed = False
        self._waiting: Final = subscribers.waiting
        push = weakref.WeakMethod(self._push)

        def publish(event: PeerEvent) -> None:
            alive = push()
            if alive is not None:
                alive(event)

        # The subscription is weak, because leaving an `async for` with `break` does not close the
        # iterator.
        self._cancel = subscribers.add(publish)
        weakref.finalize(self, self._cancel).atexit = False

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
        self._cancel()
        self._closed = True
        self._ready.set()

    async def __anext__(self) -> PeerEvent:
        while not self._queue:
            if self._closed:
                raise StopAsyncIteration
            self._ready.clear()
            self._waiting.add(self)
            try:
                await self._ready.wait()
            finally:
                self._waiting.discard(self)
        return self._queue.popleft()
