"""The messages of a channel.

The consumer dials and sends `Subscribe`. The producer answers with `Accept`, or closes the link with the
reason. Then the producer sends `ItemBatch` and `Progress`, and the consumer sends `Credit`.

A producer numbers its items from 0. A *position* is the number of the next item. Positions are valid
within one *incarnation*: a random id that each new producer chooses. The shape of the producer's whole item
type follows the random bytes, except in mosaik 0.14, which only compares incarnations.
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
#: The maximum size of an encoded item, in bytes.
MAX_ITEM: Final = 1024 * 1024
#: A batch ends with the item that reaches one of these limits.
BATCH_ITEMS: Final = 1024
BATCH_BYTES: Final = 64 * 1024
#: The most bytes that a consumer may buffer per producer.
MAX_CREDIT: Final = 8 * 1024 * 1024

_Count = Annotated[int, Meta(ge=0, le=2**62)]
_Token = Annotated[bytes, Meta(max_length=128)]


class _Message(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    pass


class Credit(_Message, frozen=True):
    """The consumer has received everything before ``position``, and has room for this much more."""

    position: _Count
    items: _Count
    size: _Count


class Subscribe(_Message, frozen=True):
    """A request for a stream. ``incarnation`` is empty on the consumer's first channel to the node."""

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
    """The producer's proof, and the position at which the channel starts.

    ``previous`` is the incarnation of the node's previous producer of the stream, if the consumer existed
    when that one closed. A consumer whose last producer was another has missed at least one.
    """

    proof: _Token
    incarnation: _Token
    position: _Count
    previous: _Token = b""


class ItemBatch(_Message, frozen=True, tag=0):
    """Consecutive items, as one MessagePack array. If ``first`` is beyond the position, there is a gap."""

    first: _Count
    count: Annotated[int, Meta(ge=1, le=BATCH_ITEMS)]
    items: bytes


class Progress(_Message, frozen=True, tag=1):
    """The channel's position and the producer's. It is the heartbeat, and asks for a `Credit`."""

    position: _Count
    head: _Count
    is_last: bool = False


SUBSCRIBE: Final = PlainCodec[Subscribe](Subscribe, limit=MAX_ENTRY_SIZE + 1024)
ACCEPT: Final = PlainCodec[Accept](Accept, limit=512)
FROM_CONSUMER: Final = PlainCodec[Credit](Credit, limit=64)
FROM_PRODUCER: Final = PlainCodec[ItemBatch | Progress](
    ItemBatch | Progress, limit=MAX_ITEM + BATCH_BYTES + 64
)
