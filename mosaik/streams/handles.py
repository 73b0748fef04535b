"""`Producer` and `Consumer`: the handles through which an application sends and receives."""

import asyncio
import os
import weakref
from contextlib import suppress
from time import monotonic
from typing import Generic, Self, TypeVar

from mosaik._util.loops import require_loop
from mosaik._util.process_bound import ProcessBound
from mosaik._util.validation import Seconds, seconds
from mosaik.errors import StreamClosed
from mosaik.streams.endpoint import SLICE, Endpoint
from mosaik.streams.publisher import CLOSE_TIMEOUT, Publisher
from mosaik.streams.stats import ChannelStats, StreamStats
from mosaik.streams.subscriber import Subscriber
from mosaik.streams.when import StreamWhen, Subscribed

T = TypeVar("T")


class StreamHandle(ProcessBound):
    """The methods and properties that `Producer` and `Consumer` share."""

    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint = endpoint
        weakref.finalize(self, _close_soon, endpoint, os.getpid()).atexit = False

    @property
    def name(self) -> str:
        """The stream's name."""
        return self._endpoint.settings.name

    @property
    def is_online(self) -> bool:
        """True if enough peers are connected, as the builder's ``online_when`` defines it.

        By default a producer needs one consumer, and a consumer is always online.
        """
        return self._endpoint.is_online

    def when(self) -> StreamWhen:
        """Return the conditions that can be awaited, as in ``await producer.when().subscribed()``."""
        return StreamWhen(Subscribed(self._endpoint.peers), self._endpoint.online)

    def stats(self) -> StreamStats:
        """Return the counts of items, bytes and errors, in total and for the connection to each peer."""
        return self._endpoint.stats()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._endpoint.close()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r}>"


def _close_soon(endpoint: Endpoint, pid: int) -> None:
    """Schedule the closing of a producer or consumer that the application no longer references.

    The garbage collector may call this on any thread.
    """

    def close() -> None:
        if not endpoint.is_closed:
            endpoint.node.spawn(endpoint.close())

    if pid == os.getpid() and not endpoint.is_closed:
        with suppress(RuntimeError):  # The loop is closed.
            endpoint.node.loop.call_soon_threadsafe(close)


class Producer(StreamHandle, Generic[T]):
    """The sending end of a stream. `Streams.produce` returns it.

    It is closed by `close`, at the end of an ``async with`` block, with its node, or when it is dropped.
    """

    def __init__(self, publisher: Publisher) -> None:
        super().__init__(publisher)
        self._publisher = publisher
        self._encode = publisher.codec.encode_checked

    async def send(self, item: T) -> None:
        """Encode an item and queue it for all consumers. Later changes to the item have no effect.

        It waits while the producer is offline, and with backpressure while the buffer is full. If it
        is cancelled, the item was not sent.

        Raises:
            CodecError: The item is not of the stream's type, or cannot be encoded.
            FrameTooLarge: The encoded item exceeds 1 MiB.
            StreamClosed: The producer is closed.
        """
        publisher, encoded = self._publisher, self._encode(item)
        if monotonic() > publisher.yield_at:
            await asyncio.sleep(0)
        while not publisher.is_ready:
            if publisher.is_closed:
                raise publisher.closed_error()
            require_loop(publisher.node.loop, self)
            await publisher.changed.wait()
        publisher.append(encoded)

    def try_send(self, item: T) -> bool:
        """Send an item unless `send` would have to wait, and return True if the item was sent.

        This method raises the same errors as `send`. It never yields to the event loop, so do not call it in
        a long loop without an ``await``.
        """
        publisher, encoded = self._publisher, self._encode(item)
        if publisher.is_closed:
            raise publisher.closed_error()
        if is_ready := publisher.is_ready:
            publisher.append(encoded)
        return is_ready

    async def flush(self) -> None:
        """Wait until each consumer has every item sent so far, knows that it missed it, or has disconnected.

        A consumer has an item once the item is in the consumer's buffer. A consumer that does not read can
        delay this call without limit.
        """
        require_loop(self._publisher.node.loop, self)
        await self._publisher.flush()

    async def close(self, timeout: Seconds = CLOSE_TIMEOUT) -> None:
        """Stop offering the stream, `flush` for at most ``timeout`` seconds, and disconnect the consumers.

        Each consumer is told, by a final `Gap`, of the items that it has not received by then. Closing the
        node waits for up to two seconds in the same way.
        """
        await self._publisher.close(seconds("timeout", timeout))

    def consumers(self) -> tuple[ChannelStats, ...]:
        """Return the statistics of the connection to each consumer."""
        return self.stats().channels


class Consumer(StreamHandle, Generic[T]):
    """The receiving end of a stream, which merges the items of all producers. `Streams.consume` returns it.

    ``async for`` yields the items until it is closed: by `close`, at the end of an ``async with`` block,
    with its node, or when it is dropped. It stays open when producers close, because others may follow.
    """

    def __init__(self, subscriber: Subscriber) -> None:
        super().__init__(subscriber)
        self._subscriber = subscriber
        self._ready = subscriber.ready
        self._yield_at = 0.0

    async def recv(self) -> T:
        """Wait for the next item and return it. If the call is cancelled, no item is lost.

        Raises:
            StreamClosed: The consumer is closed.
            CodecError: Every known producer has an incompatible item type. Types may differ only by additions
                that are annotated with `Since`. The consumer keeps trying.
        """
        if not self._ready or monotonic() > self._yield_at:
            await self._fill()
        item: T = self._ready.popleft()
        return item

    def try_recv(self) -> T | None:
        """Return the next item, or None if `recv` would wait. It has the same errors.

        It never yields to the event loop, so do not call it in a long loop without an ``await``.
        """
        subscriber = self._subscriber
        require_loop(subscriber.node.loop, self)
        while not self._ready and subscriber.queue:
            subscriber.advance()
        if subscriber.is_closed:
            raise subscriber.closed_error()
        return self._ready.popleft() if self._ready else None

    async def _fill(self) -> None:
        """Wait until a decoded item is ready. Yield to the event loop if the reader has run for too long."""
        subscriber = self._subscriber
        require_loop(subscriber.node.loop, self)
        while True:
            if not (self._ready or subscriber.queue or subscriber.is_closed):
                subscriber.arrived.clear()
                await subscriber.arrived.wait()
                self._yield_at = monotonic() + SLICE
            elif monotonic() > self._yield_at:
                await asyncio.sleep(0)
                self._yield_at = monotonic() + SLICE
            if subscriber.is_closed:
                raise subscriber.closed_error()
            if not self._ready and subscriber.queue:
                subscriber.advance()
            if self._ready:
                return

    async def close(self) -> None:
        """Disconnect from all producers, and discard the items that the application has not read."""
        await self._subscriber.close()

    def producers(self) -> tuple[ChannelStats, ...]:
        """Return the statistics of the connection to each producer, even if it is down at the moment."""
        return self.stats().channels

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        # This repeats `recv`, to save a second coroutine per item.
        if not self._ready or monotonic() > self._yield_at:
            try:
                await self._fill()
            except StreamClosed:
                if self._subscriber.is_closed:
                    raise StopAsyncIteration from None
                raise  # from ``on_gap``
        item: T = self._ready.popleft()
        return item
