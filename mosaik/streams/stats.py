"""What a producer or consumer reports: its statistics, and the gaps in what it received."""

from typing import Literal

import msgspec

from mosaik.primitives.ids import PeerId


class Gap(msgspec.Struct, frozen=True):
    """Consecutive items of one producer that a consumer will never receive.

    Attributes:
        producer: The id of the producer's node. It is the consumer's own if that was cut off from
            the network, so that it cannot know which producers there were.
        count: The number of items.
        is_exact: False if the producer vanished without closing, or if whole producers may have
            been missed, such as one that ended before the consumer could connect. ``count`` is then a
            lower bound, and may be 0.
    """

    producer: PeerId
    count: int
    is_exact: bool = True


class ChannelStats(msgspec.Struct, frozen=True, kw_only=True):
    """One channel between a producer and a consumer. A consumer's counts continue across reconnections.

    Attributes:
        peer: The id of the node at the other end, in hex.
        name: That node's name.
        is_connected: False while a consumer is dialling or waiting to retry.
        uptime: Seconds since the channel connected, or 0.
        items: The items that crossed the channel.
        size: The encoded size of those items, in bytes.
        missed: The items that the channel skipped.
        lag: The items that the producer has sent and the channel has not carried yet.
        error: Why the channel is not connected, or empty.
    """

    peer: str
    name: str
    is_connected: bool
    uptime: float
    items: int
    size: int
    missed: int
    lag: int
    error: str


class StreamStats(msgspec.Struct, frozen=True, kw_only=True):
    """The statistics of one producer or consumer of a stream.

    Attributes:
        name: The stream's name.
        role: Which end this is.
        is_public: True if the stream has no key.
        is_online: True if the condition of ``online_when`` holds.
        items: The items that the application has sent, or has taken.
        size: The encoded size of the batches that hold them, in bytes.
        missed: The items in gaps, summed over all channels that there have been.
        buffered: The bytes in the buffer.
        errors: The number of channels that were refused or failed.
        channels: The current channels.
    """

    name: str
    role: Literal["producer", "consumer"]
    is_public: bool
    is_online: bool
    items: int
    size: int
    missed: int
    buffered: int
    errors: int
    channels: tuple[ChannelStats, ...]
