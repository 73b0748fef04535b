"""The messages that a stream's producer and one of its consumers exchange on their connection, or channel.

The consumer dials and sends `Subscribe`. The producer answers with `Accept`, or closes the link with the
reason. Then the producer sends `ItemBatch` and `Progress`, and the consumer sends `Credit`.

A producer numbers its items from 0. A *position* is the number of the next item. Positions are valid within
one *producer incarnation*: a random id that each new producer chooses. The digest of the producer's whole
item type follows the random bytes.
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from mosaik.encoding.codec import PlainCodec
from mosaik.primitives.peer import MAX_ENTRY_SIZE

PROTOCOL: Final = "mosaik/streams/3"
#: Seconds allowed for a dial, and for each message of the handshake.
HANDSHAKE_TIMEOUT: Final = 5.0
#: The number of random bytes with which an incarnation begins.
INCARNATION_SIZE: Final = 16
#: Limit: An encoded item
#: Value: {MAX_ITEM:size}
#: Beyond it: `FrameTooLarge`
#: Remedy: Split it.
MAX_ITEM: Final = 1024 * 1024
#: A batch ends with the item that reaches one of these limits.
#: Note: A stream's buffer may exceed its limit by one batch of items. A batch has at most {BATCH_ITEMS}
#:     items, or {BATCH_BYTES:size} plus one item.
BATCH_ITEMS: Final = 1024
BATCH_BYTES: Final = 64 * 1024
#: The most bytes that a consumer may buffer per producer.
#: Limit: A consumer's buffer, per producer
#: Value: By default {mosaik.streams.manager._CONSUMER_ITEMS} items and
#:     {mosaik.streams.manager._CONSUMER_BYTES:size}
#: Beyond it: Further items stay with the producer.
#: Metric: `mosaik_stream_buffered_bytes`
#: Remedy: Raise the limit with `with_buffer_size`, to at most {MAX_CREDIT:size}.
MAX_CREDIT: Final = 8 * 1024 * 1024

_Count = Annotated[int, Meta(ge=0, le=2**62)]
_Token = Annotated[bytes, Meta(max_length=128)]


class _Message(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    pass


class Credit(_Message, frozen=True):
    """The consumer's permission for the producer to send ``items`` more items and ``size`` more bytes.

    It also confirms that the consumer has received everything before the item number ``position``.
    """

    position: _Count
    items: _Count
    size: _Count


class Subscribe(_Message, frozen=True):
    """The consumer's first message, which asks for a stream's items.

    ``incarnation`` is the random id of the producer that the consumer last read from on this node, so that it
    can resume. It is empty on the first connection.
    """

    announcement: _Token
    proof: _Token
    #: The consumer's signed entry, which gossip may not have delivered yet.
    entry: bytes
    #: A digest of the item type's schema in one of its versions, or empty to accept any type.
    shape: _Token
    incarnation: _Token
    credit: Credit
    #: Seconds since the consumer was built.
    age: float = 0.0


class Accept(_Message, frozen=True):
    """The producer's answer that accepts a consumer's `Subscribe`.

    ``proof`` shows that the producer has the stream's key, ``incarnation`` is the producer's random id, and
    ``position`` is the number of the first item to be sent. ``previous`` is the id of the node's previous
    producer of the stream, if the consumer existed when that one closed. If the consumer last read from
    another id, it has missed at least one producer.
    """

    proof: _Token
    incarnation: _Token
    position: _Count
    previous: _Token = b""


class ItemBatch(_Message, frozen=True, tag=0):
    """Consecutive items from the producer, as one MessagePack array.

    ``first`` is the number of the first item. If it is higher than the consumer expects, the consumer has
    missed the items in between.
    """

    first: _Count
    count: Annotated[int, Meta(ge=1, le=BATCH_ITEMS)]
    items: bytes


class Progress(_Message, frozen=True, tag=1):
    """The producer's heartbeat, which the consumer answers with a `Credit`.

    ``position`` is the number of the next item for this consumer, and ``head`` is the number of items that
    the producer has produced. ``is_last`` says that the producer is closing.
    """

    position: _Count
    head: _Count
    is_last: bool = False


SUBSCRIBE: Final = PlainCodec[Subscribe](Subscribe, limit=MAX_ENTRY_SIZE + 1024)
ACCEPT: Final = PlainCodec[Accept](Accept, limit=512)
FROM_CONSUMER: Final = PlainCodec[Credit](Credit, limit=64)
FROM_PRODUCER: Final = PlainCodec[ItemBatch | Progress](
    ItemBatch | Progress, limit=MAX_ITEM + BATCH_BYTES + 64
)
