"""The settings of one producer or consumer, which the builders collect."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from mosaik.streams.key import StreamKey
from mosaik.streams.stats import Gap
from mosaik.streams.when import Predicate, Subscribed
from mosaik.tickets.validator import TicketValidator


@dataclass(frozen=True, kw_only=True)
class Settings:
    """The options of one producer or consumer. `ProducerBuilder` and `ConsumerBuilder` explain each."""

    of: Any
    name: str
    key: StreamKey
    validators: tuple[TicketValidator, ...]
    predicates: tuple[Predicate, ...] = ()
    online_when: Callable[[Subscribed], Subscribed] = lambda subscribed: subscribed
    #: Limit: A producer's buffer
    #: Value: By default {Settings.buffer_items} items and {Settings.buffer_bytes:size}
    #: Beyond it: A slow consumer [gets a gap, or the producer waits](docs/how-to/use-streams.md).
    #: Metric: `mosaik_stream_buffered_bytes`, `mosaik_stream_missed_items_total`
    #: Remedy: Raise the limit with `with_buffer_size`.
    buffer_items: int = 65_536
    buffer_bytes: int = 16 * 1024 * 1024
    #: Limit: The consumers of a producer, or the producers of a consumer
    #: Value: By default {Settings.max_channels}
    #: Beyond it: A further consumer or producer is not connected.
    #: Metric: `mosaik_stream_channels`
    #: Remedy: Raise the limit with `with_max_consumers` or `with_max_producers`.
    max_channels: int = 256
    has_backpressure: bool = False
    on_gap: Callable[[Gap], object] | None = None
