"""Lets a producer and a consumer use different versions of a stream's item type.

As for a command, a `Since` annotation says in which version a field or a union member was added.

Theory of operation
-------------------
Each version of a type has a *shape*, which is the digest of its schema. A consumer offers its shapes, newest
first and one per connection, until the producer has one of them. That is the version of the channel. Both
types have the same schema in it, including the defaults, so both ends read the same bytes alike.

That version must be the whole type of at least one end. If both ends had additions of their own, they could
give a field different defaults, and an item that leaves the field out would arrive changed. The producer
cannot tell whether an offer is the consumer's whole type, so the consumer checks this.

The producer withholds each item that needs a later version than the channel's, and the consumer sees a gap.
"""

from typing import Any, Final

from mosaik.encoding.codec import Codec
from mosaik.encoding.schema import describe_shape, required_version_of, versions_of
from mosaik.errors import CodecError, LinkClosed
from mosaik.primitives.ids import Digest
from mosaik.transport import CloseReason


def mismatch(of: Any) -> LinkClosed:
    """Return the error for a channel whose ends have no version of their item types in common."""
    name = getattr(of, "__name__", of)
    return LinkClosed(
        CloseReason.SCHEMA_MISMATCH,
        f"the consumer's item type differs from the producer's ({name!s:.60}); use the same fields and "
        "defaults, mark each addition with Since, or give the changed type a stream of its own",
    )


def shapes_of(of: Any) -> dict[bytes, int]:
    """Return a dict from the hash of each version's schema to the version number, newest version first."""
    shapes: dict[bytes, int] = {}
    for version in reversed(versions_of(of)):
        shapes.setdefault(bytes(Digest.hash(describe_shape(of, version).encode())), version)
    return shapes


class ItemVersions:
    """Finds which version of the item type each consumer has, and which version each item needs."""

    def __init__(self, codec: Codec[Any]) -> None:
        self._codec = codec
        self._versions = versions_of(codec.of)
        self._measure = required_version_of(codec.of)
        self.newest: Final = self._versions[-1]
        #: The version that each acceptable shape stands for. An empty shape accepts any item.
        self.by_shape: Final = {**shapes_of(codec.of), b"": self.newest}
        self.whole_shape: Final = next(iter(self.by_shape))

    def needed_by(self, encoded: bytes) -> int:
        """Return the oldest version of the type that can represent an encoded item."""
        try:
            item = self._codec.decode(encoded)
        except CodecError:  # `send` has decoded it, but a `__post_init__` may depend on the time.
            return self.newest
        needed = 1 if self._measure is None else self._measure(item)
        for version in self._versions[:-1]:
            if version >= needed and not self._codec.find_later_field(item, encoded, version):
                return version
        return self.newest
