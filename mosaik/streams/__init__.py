"""Typed streams: items that many nodes want quickly, and that need no consensus.

`Network.streams` returns a node's `Streams`. Consumers find the producers of a stream through discovery,
and open one connection to each. Items arrive in order per producer and at most once, and a consumer is told
of every `Gap`.
"""

from mosaik.streams.builder import ConsumerBuilder, ProducerBuilder
from mosaik.streams.handles import Consumer, Producer
from mosaik.streams.manager import Streams
from mosaik.streams.stats import ChannelStats, Gap, StreamStats
from mosaik.streams.when import StreamWhen, Subscribed

__all__ = [
    "Streams",
    "Producer",
    "Consumer",
    "ProducerBuilder",
    "ConsumerBuilder",
    "StreamWhen",
    "Subscribed",
    "Gap",
    "StreamStats",
    "ChannelStats",
]
