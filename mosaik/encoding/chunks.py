"""Encode a long list of items as snapshot chunks, each a MessagePack array.

A worker thread holds the interpreter lock for the whole of one call into C. So every step handles a
bounded number of items, and does not stall the event loop.
"""

import struct
import sys
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Final

from mosaik.encoding.codec import Codec
from mosaik.errors import CodecError

#: A chunk ends at this many items, or with the item that takes it to this many bytes.
_CHUNK_ITEMS: Final = 2000
_CHUNK_BYTES: Final = 256 << 10
#: The start of a MessagePack array with a 16-bit length.
_ARRAY: Final = struct.Struct(">BH")
_ARRAY_TAG: Final = 0xDC


def drain[T](items: list[T]) -> Iterator[T]:
    """Yield the items of a list while emptying it, so that they are freed in small steps."""
    items.reverse()
    while items:
        yield items.pop()


def encode_items(items: Iterable[Any], of: Any = Any) -> Iterator[bytes]:
    """Encode the items, and yield them in chunks of bounded size.

    Pass the items' type as ``of`` if they contain Pydantic models or fields marked with `Since`, because
    those need a conversion.
    """
    append, remaining = Codec[Any](of).appender(), iter(items)
    while True:
        chunk, length = bytearray(_ARRAY.size), 0
        for item in islice(remaining, _CHUNK_ITEMS):
            append(item, chunk, -1)
            length += 1
            if len(chunk) >= _CHUNK_BYTES:
                break
        if not length:
            return
        _ARRAY.pack_into(chunk, 0, _ARRAY_TAG, length)
        yield bytes(chunk)


def decode_items(
    chunks: Iterator[bytes], of: Any, count: int, *, strict: bool = False
) -> Iterator[list[Any]]:
    """Decode ``count`` items and yield them, one list per chunk. Later chunks stay in the iterator."""
    codec: Codec[list[Any]] = Codec(list[of], limit=sys.maxsize, strict=strict)
    while count > 0:
        if (chunk := next(chunks, None)) is None:
            raise CodecError(f"the snapshot lacks {count} items")
        items = codec.decode(chunk)
        count -= len(items)
        yield items
    if count:
        raise CodecError(f"a snapshot chunk has {-count} surplus items")


def require_end(chunks: Iterator[bytes]) -> None:
    """Raise `CodecError` if a snapshot has further chunks."""
    if next(chunks, None) is not None:
        raise CodecError("the snapshot has surplus chunks")
