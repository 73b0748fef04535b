"""The blocking forms of the classes of `mosaik.streams`, by which nodes send each other data.

Predicates and ``on_gap`` callbacks run on mosaik's background thread.
"""

from collections import deque
from collections.abc import Awaitable, Callable
from functools import wraps
from types import UnionType
from typing import Any, Concatenate, Final, Self, TypeVar

from mosaik import streams as aio
from mosaik._util.validation import Seconds
from mosaik.blocking.handle import Attribute, Handle, call, read, reads, unwrap, waits
from mosaik.blocking.limits import wait_failure
from mosaik.blocking.loop import current
from mosaik.groups import GroupKey
from mosaik.streams.builder import StreamBuilder
from mosaik.streams.handles import StreamHandle
from mosaik.streams.publisher import CLOSE_TIMEOUT

B_co = TypeVar("B_co", bound=StreamBuilder, covariant=True)
S_co = TypeVar("S_co", bound=StreamHandle, covariant=True)


class StreamWhen(Handle[aio.StreamWhen]):
    """Waits for a state of a producer or consumer, such as `online`. Each method blocks until then."""

    online = waits(aio.StreamWhen.online)
    offline = waits(aio.StreamWhen.offline)
    unsubscribed = waits(aio.StreamWhen.unsubscribed)

    def subscribed(
        self, refine: Callable[[aio.Subscribed], aio.Subscribed] = lambda it: it
    ) -> None:
        """Block until this producer or consumer is connected to at least one peer of its stream.

        ``refine`` can ask for more, as in ``subscribed(lambda it: it.minimum_of(2))``.
        """
        call(self, lambda when: refine(when.subscribed()), timeout=self._timeout)


class _StreamHandle(Handle[S_co]):
    name = Attribute[str]()
    is_online = Attribute[bool]()
    stats = reads(StreamHandle.stats)

    def when(self, *, timeout: float | None = None) -> StreamWhen:
        """Return an object whose methods block until a condition holds, as in ``when().online()``.

        Each wait raises `TimeoutError` after ``timeout`` seconds, unless ``timeout`` is None.
        """
        return StreamWhen(read(self, StreamHandle.when), timeout=timeout)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object = None, *_: object) -> None:
        if not self._is_inherited:
            current().close(unwrap(self).__aexit__, CLOSE_TIMEOUT, is_quiet=kind is not None)


class Producer[T](_StreamHandle[aio.Producer[T]]):
    """The sending end of a stream. It has the methods and errors of `mosaik.streams.Producer`."""

    send = waits(aio.Producer[T].send)
    try_send = reads(aio.Producer[T].try_send)
    flush = waits(aio.Producer[T].flush)
    consumers = reads(aio.Producer[T].consumers)

    def close(self, timeout: Seconds = CLOSE_TIMEOUT) -> None:
        """Close the producer; see `mosaik.streams.Producer.close`."""
        call(self, lambda it: it.close(timeout), limit=self._limit(wait_failure, timeout))


class Consumer[T](_StreamHandle[aio.Consumer[T]]):
    """The receiving end of a stream. A ``for`` loop yields its items until it is closed."""

    def __init__(self, wrapped: aio.Consumer[T]) -> None:
        super().__init__(wrapped)
        #: The items whose callers had given up or were interrupted. Only the loop uses it.
        self._returned: Final[deque[T]] = deque()

    close = waits(aio.Consumer[T].close)
    producers = reads(aio.Consumer[T].producers)

    def try_recv(self) -> T | None:
        """Return the next item, or None if none is waiting."""
        return read(self, lambda it: self._returned.popleft() if self._returned else it.try_recv())

    def recv(self, *, timeout: float | None = None) -> T:
        """Wait for the next item and return it.

        Raise `TimeoutError` after ``timeout`` seconds. No item is lost by a timeout.
        """
        return self._receive(lambda consumer: consumer.recv(), timeout)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        try:
            return self._receive(lambda consumer: consumer.__anext__(), None)
        except StopAsyncIteration:
            raise StopIteration from None

    def _receive(self, take: Callable[[aio.Consumer[T]], Awaitable[T]], timeout: float | None) -> T:
        async def work(consumer: aio.Consumer[T]) -> T:
            return self._returned.popleft() if self._returned else await take(consumer)

        async def put_back(item: T) -> None:
            self._returned.append(item)

        return call(self, work, undo=put_back, timeout=timeout)


def _step[**P, H: Handle[Any]](
    method: Callable[Concatenate[Any, P], object],
) -> Callable[Concatenate[H, P], H]:
    """Wrap a configuration method of an asynchronous stream builder, for use in the blocking builder.

    The method runs on the caller's thread, because it does not need the event loop.
    """

    def blocking(self: H, /, *args: P.args, **kwargs: P.kwargs) -> H:
        return type(self)(method(unwrap(self), *args, **kwargs))

    return wraps(method)(blocking)


class _Builder(Handle[B_co]):
    require = _step(StreamBuilder.require)
    require_ticket = _step(StreamBuilder.require_ticket)
    online_when = _step(StreamBuilder.online_when)
    with_buffer_size = _step(StreamBuilder.with_buffer_size)


class ProducerBuilder[T](_Builder[aio.ProducerBuilder[T]]):
    """The settings of a producer; see `mosaik.streams.ProducerBuilder`."""

    with_max_consumers = _step(aio.ProducerBuilder[T].with_max_consumers)
    with_backpressure = _step(aio.ProducerBuilder[T].with_backpressure)

    def build(self) -> Producer[T]:
        """Open the producer; see `mosaik.streams.ProducerBuilder.build`."""
        return Producer(read(self, lambda builder: builder.build()))


class ConsumerBuilder[T](_Builder[aio.ConsumerBuilder[T]]):
    """The settings of a consumer; see `mosaik.streams.ConsumerBuilder`."""

    with_max_producers = _step(aio.ConsumerBuilder[T].with_max_producers)
    on_gap = _step(aio.ConsumerBuilder[T].on_gap)

    def build(self) -> Consumer[T]:
        """Open the consumer; see `mosaik.streams.ConsumerBuilder.build`."""
        return Consumer(read(self, lambda builder: builder.build()))


class Streams(Handle[aio.Streams]):
    """The streams of a node. It has the arguments and errors of `mosaik.streams.Streams`."""

    stats = reads(aio.Streams.stats)

    def produce[T](
        self,
        of: type[T] | UnionType,
        *,
        name: str,
        key: GroupKey | None = None,
        public: bool = False,
    ) -> Producer[T]:
        """Open a producer with the default settings; see `mosaik.streams.Streams.produce`."""
        return self.producer(of, name=name, key=key, public=public).build()

    def consume[T](
        self,
        of: type[T] | UnionType,
        *,
        name: str,
        key: GroupKey | None = None,
        public: bool = False,
    ) -> Consumer[T]:
        """Open a consumer with the default settings; see `mosaik.streams.Streams.consume`."""
        return self.consumer(of, name=name, key=key, public=public).build()

    def producer[T](
        self,
        of: type[T] | UnionType,
        *,
        name: str,
        key: GroupKey | None = None,
        public: bool = False,
    ) -> ProducerBuilder[T]:
        """Return a builder for a producer; see `mosaik.streams.Streams.producer`."""
        return ProducerBuilder(unwrap(self).producer(of, name=name, key=key, public=public))

    def consumer[T](
        self,
        of: type[T] | UnionType,
        *,
        name: str,
        key: GroupKey | None = None,
        public: bool = False,
    ) -> ConsumerBuilder[T]:
        """Return a builder for a consumer; see `mosaik.streams.Streams.consumer`."""
        return ConsumerBuilder(unwrap(self).consumer(of, name=name, key=key, public=public))
