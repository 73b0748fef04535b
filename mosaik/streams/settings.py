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
    buffer_items: int = 65_536
    buffer_bytes: int = 16 * 1024 * 1024
    max_channels: int = 256
    has_backpressure: bool = False
    on_gap: Callable[[Gap], object] | None = None
