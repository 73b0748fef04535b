"""The builders that configure a stream's producer or consumer.

Each method returns a new builder, and leaves the original unchanged.
"""

import inspect
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Generic, Self, TypeVar

from mosaik._util.loops import require_loop
from mosaik.errors import ConfigError, NetworkError
from mosaik.primitives.peer import PeerEntry
from mosaik.streams.endpoint import StreamNode
from mosaik.streams.handles import Consumer, Producer
from mosaik.streams.publisher import Publisher
from mosaik.streams.settings import Settings
from mosaik.streams.stats import Gap
from mosaik.streams.subscriber import Subscriber
from mosaik.streams.when import Subscribed
from mosaik.streams.wire import MAX_CREDIT
from mosaik.tickets.validator import TicketValidator, check_validator

T = TypeVar("T")


class StreamBuilder:
    """The configuration methods that `ProducerBuilder` and `ConsumerBuilder` share."""

    def __init__(self, node: StreamNode, settings: Settings) -> None:
        self._node, self._settings = node, settings

    def require(self, predicate: Callable[[PeerEntry], bool]) -> Self:
        """Connect only to the nodes for which ``predicate`` returns True. All predicates must hold.

        The predicate receives a `PeerEntry`, the description that a node publishes of itself. It is called on
        the event loop when an entry changes, and about once per second for each connection. A node chooses
        its own name and tags; only its id and its tickets (its credentials) are verified.
        """
        return self._with(predicates=(*self._settings.predicates, predicate))

    def require_ticket(self, validator: TicketValidator) -> Self:
        """Connect only to nodes that have a ticket, a credential, which ``validator`` accepts.

        If this is called several times, a node must satisfy every validator. A connection closes when the
        ticket expires or is withdrawn, or when its issuer's key is no longer accepted. It stays open if the
        node publishes a new ticket in time.
        """
        check_validator(validator)
        return self._with(validators=(*self._settings.validators, validator))

    def online_when(self, condition: Callable[[Subscribed], Subscribed]) -> Self:
        """Set the condition on connected peers under which this producer or consumer counts as online.

        An example is ``online_when(lambda it: it.minimum_of(2))``. A producer's ``send`` waits while it is
        offline. By default a producer needs one consumer, and a consumer is always online.
        """
        return self._with(online_when=condition)

    def with_buffer_size(self, items: int, *, max_bytes: int | None = None) -> Self:
        """Limit the buffer in items, and in encoded bytes. It may exceed the limits by one batch.

        A producer has one buffer for all consumers, of 65,536 items and 16 MiB by default. A consumer
        has one per producer, of 8,192 items and 1 MiB by default and 8 MiB at most.
        """
        size = self._settings.buffer_bytes if max_bytes is None else _positive(max_bytes)
        return self._with(buffer_items=_positive(items), buffer_bytes=size)

    def _with(self, **changes: Any) -> Self:
        return type(self)(self._node, replace(self._settings, **changes))

    def _running_node(self) -> StreamNode:
        require_loop(self._node.loop, self)
        if self._node.is_closed:
            raise NetworkError("the node is closed; create a new Network")
        return self._node


class ProducerBuilder(StreamBuilder, Generic[T]):
    """The settings of a producer. `Streams.producer` returns it."""

    def with_max_consumers(self, count: int) -> Self:
        """Refuse consumers beyond this number, by default 256. A refused consumer keeps trying to connect."""
        return self._with(max_channels=_positive(count))

    def with_backpressure(self) -> Self:
        """Make ``send`` wait when the buffer is full, so that a slow connected consumer misses no items."""
        return self._with(has_backpressure=True)

    def build(self) -> Producer[T]:
        """Announce the stream and return its producer.

        Raises:
            ConfigError: The node already produces this stream, or 128 others.
            CodecError: The item type cannot be encoded.
            NetworkError: The node is closed.
        """
        return Producer(Publisher(self._running_node(), self._settings))


class ConsumerBuilder(StreamBuilder, Generic[T]):
    """The settings of a consumer. `Streams.consumer` returns it."""

    def with_max_producers(self, count: int) -> Self:
        """Ignore producers beyond this number, by default 256."""
        return self._with(max_channels=_positive(count))

    def on_gap(self, callback: Callable[[Gap], object]) -> Self:
        """Call ``callback`` with a `Gap` whenever the consumer misses items, instead of logging a warning.

        ``recv`` calls the function after the producer's last item before the gap, and before that producer's
        next item. If the function raises an exception, ``recv`` raises it too, and the consumer remains
        usable.
        """
        if inspect.iscoroutinefunction(callback):
            raise ConfigError("on_gap takes a plain function, which may set an event or raise")
        return self._with(on_gap=callback)

    def build(self) -> Consumer[T]:
        """Start looking for producers and return the consumer.

        Raises:
            ConfigError: The buffer is larger than 8 MiB.
            CodecError: The item type cannot be encoded.
            NetworkError: The node is closed.
        """
        if self._settings.buffer_bytes > MAX_CREDIT:
            raise ConfigError(f"a consumer's max_bytes must be at most {MAX_CREDIT}")
        return Consumer(Subscriber(self._running_node(), self._settings))


def _positive(value: object) -> int:
    if not isinstance(value, int) or not 0 < value < 2**53:
        raise ConfigError(f"a limit of a stream must be a positive integer, not {value!r}")
    return value
