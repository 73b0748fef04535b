"""The blocking forms of the classes of `mosaik.streams`. Predicates and ``on_gap`` run on mosaik's thread."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from types import UnionType
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar

from mosaik import streams as aio
from mosaik.blocking.handle import Attribute, Handle, call, read, reads, unwrap, waits
from mosaik.blocking.loop import current
from mosaik.groups import GroupKey
from mosaik.streams.builder import StreamBuilder
from mosaik.streams.handles import StreamHandle

T = TypeVar("T")
P = ParamSpec("P")
H = TypeVar("H", bound=Handle[Any])
B_co = TypeVar("B_co", bound=StreamBuilder, covariant=True)
S_co = TypeVar("S_co", bound=StreamHandle, covariant=True)


class StreamWhen(Handle[aio.StreamWhen]):
    """The conditions of a producer or consumer. Each method blocks until its condition holds."""

    online = waits(aio.StreamWhen.online)
    offline = waits(aio.StreamWhen.offline)
    unsubscribed = waits(aio.StreamWhen.unsubscribed)

    def subscribed(
        self, refine: Callable[[aio.Subscribed], aio.Subscribed] = lambda it: it
    ) -> None:
        """Wait for a channel, or for more, as in ``subscribed(lambda it: it.minimum_of(2))``."""
        call(self, lambda when: refine(when.subscribed()), timeout=self._timeout)


class _StreamHandle(Handle[S_co]):
    name = Attribute[str]()
    is_online = Attribute[bool]()
    stats = reads(StreamHandle.stats)

    def when(self, *, timeout: float | None = None) -> StreamWhen:
        """Return the conditions. Each wait raises `TimeoutError` after ``timeout`` seconds, unless None."""
        return StreamWhen(read(self, StreamHandle.when), timeout=timeout)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if not self._is_inherited:
            current().finish(unwrap(self).__aexit__)


class Producer(_StreamHandle[aio.Producer[T]], Generic[T]):
    """The sending end of a stream. It has the methods and errors of `mosaik.streams.Producer`."""

    send = waits(aio.Producer[T].send)
    try_send = reads(aio.Producer[T].try_send)
    flush = waits(aio.Producer[T].flush)
    close = waits(aio.Producer[T].close)
    consumers = reads(aio.Producer[T].consumers)


class Consumer(_StreamHandle[aio.Consumer[T]], Generic[T]):
    """The receiving end of a stream. A ``for`` loop yields its items until it is closed."""

    try_recv = reads(aio.Consumer[T].try_recv)
    close = waits(aio.Consumer[T].close)
    producers = reads(aio.Consumer[T].producers)

    def recv(self, *, timeout: float | None = None) -> T:
        """Return the next item. After ``timeout`` seconds, raise `TimeoutError` and lose nothing."""
        return call(self, lambda consumer: consumer.recv(), timeout=timeout)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        try:
            return call(self, lambda consumer: consumer.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None


def _step(method: Callable[Concatenate[Any, P], object]) -> Callable[Concatenate[H, P], H]:
    """Return the blocking form of a builder's step, which does not need the loop."""

    def blocking(self: H, /, *args: P.args, **kwargs: P.kwargs) -> H:
        return type(self)(method(unwrap(self), *args, **kwargs))

    return wraps(method)(blocking)


class _Builder(Handle[B_co]):
    require = _step(StreamBuilder.require)
    require_ticket = _step(StreamBuilder.require_ticket)
    online_when = _step(StreamBuilder.online_when)
    with_buffer_size = _step(StreamBuilder.with_buffer_size)


class ProducerBuilder(_Builder[aio.ProducerBuilder[T]], Generic[T]):
    """The settings of a producer; see `mosaik.streams.ProducerBuilder`."""

    with_max_consumers = _step(aio.ProducerBuilder[T].with_max_consumers)
    with_backpressure = _step(aio.ProducerBuilder[T].with_backpressure)

    def build(self) -> Producer[T]:
        """Open the producer; see `mosaik.streams.ProducerBuilder.build`."""
        return Producer(read(self, lambda builder: builder.build()))


class ConsumerBuilder(_Builder[aio.ConsumerBuilder[T]], Generic[T]):
    """The settings of a consumer; see `mosaik.streams.ConsumerBuilder`."""

    with_max_producers = _step(aio.ConsumerBuilder[T].with_max_producers)
    on_gap = _step(aio.ConsumerBuilder[T].on_gap)

    def build(self) -> Consumer[T]:
        """Open the consumer; see `mosaik.streams.ConsumerBuilder.build`."""
        return Consumer(read(self, lambda builder: builder.build()))


class Streams(Handle[aio.Streams]):
    """The streams of a node. It has the arguments and errors of `mosaik.streams.Streams`."""

    stats = reads(aio.Streams.stats)

    def produce(
        self,
        of: type[T] | UnionType,
        *,
        name: str,
        key: GroupKey | None = None,
        public: bool = False,
    ) -> Producer[T]:
        """Open a producer with the default settings; see `mosaik.streams.Streams.produce`."""
        return self.producer(of, name=name, key=key, public=public).build()

    def consume(
        self,
        of: type[T] | UnionType,
        *,
        name: str,
        key: GroupKey | None = None,
        public: bool = False,
    ) -> Consumer[T]:
        """Open a consumer with the default settings; see `mosaik.streams.Streams.consume`."""
        return self.consumer(of, name=name, key=key, public=public).build()

    def producer(
        self,
        of: type[T] | UnionType,
        *,
        name: str,
        key: GroupKey | None = None,
        public: bool = False,
    ) -> ProducerBuilder[T]:
        """Return a builder for a producer; see `mosaik.streams.Streams.producer`."""
        return ProducerBuilder(unwrap(self).producer(of, name=name, key=key, public=public))

    def consumer(
        self,
        of: type[T] | UnionType,
        *,
        name: str,
        key: GroupKey | None = None,
        public: bool = False,
    ) -> ConsumerBuilder[T]:
        """Return a builder for a consumer; see `mosaik.streams.Streams.consumer`."""
        return ConsumerBuilder(unwrap(self).consumer(of, name=name, key=key, public=public))
