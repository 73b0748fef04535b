"""Encode and decode the snapshot of a `Map` without stalling the event loop.

A worker thread holds the interpreter lock for the whole of one call into C. So every step here
handles a bounded number of items.

The first chunk is the number of items. Each further chunk is a MessagePack array of key-value pairs,
in insertion order.
"""

from __future__ import annotations

import struct
import sys
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Final

from mosaik.errors import CodecError
from mosaik.machines.segmented_dict import SegmentedDict
from mosaik.primitives.encoding.codec import Codec

#: A chunk ends at this many items, or with the item that takes it to this many bytes.
_CHUNK_ITEMS: Final = 2000
_CHUNK_BYTES: Final = 256 << 10
#: The start of a MessagePack array with a 16-bit length.
_ARRAY: Final = struct.Struct(">BH")
_ARRAY_TAG: Final = 0xDC
_count_codec: Final[Codec[int]] = Codec(int)


def encode_items(
    items: SegmentedDict[Any, Any], key: Any = Any, value: Any = Any
) -> Iterator[bytes]:
    """Return an iterator that encodes the items as they are now. Values must never be modified."""
    return encode_rows(len(items), items.frozen_items(), tuple[key, value])


def encode_rows(count: int, rows: Iterator[Any], row_type: Any = Any) -> Iterator[bytes]:
    """Encode `count` rows, as `encode_items` encodes pairs. Rows with models or `Since` need their type."""
    yield _count_codec.encode(count)
    append = Codec[Any](row_type).appender()
    while count:
        chunk, length = bytearray(_ARRAY.size), 0
        for row in islice(rows, _CHUNK_ITEMS):
            append(row, chunk, -1)
            length += 1
            if len(chunk) >= _CHUNK_BYTES:
                break
        _ARRAY.pack_into(chunk, 0, _ARRAY_TAG, length)
        count -= length
        yield bytes(chunk)


def decode_items(chunks: Iterable[bytes], key: Any, value: Any) -> SegmentedDict[Any, Any]:
    """Return the dict that `encode_items` encoded, given the types of its keys and values.

    Raises:
        CodecError: A chunk is invalid, missing or surplus.
    """
    items = SegmentedDict[Any, Any]()
    count, batches = decode_rows(chunks, tuple[key, value])
    for pairs in batches:
        items.append_new(pairs)
    if len(items) != count:
        raise CodecError(f"the snapshot of a Map with {count} keys holds {len(items)}")
    return items


def decode_rows(chunks: Iterable[bytes], row: Any) -> tuple[int, Iterator[list[Any]]]:
    """Return the count that `encode_rows` wrote, and an iterator over the rows of each chunk."""
    codec: Codec[list[Any]] = Codec(list[row], limit=sys.maxsize, strict=True)
    remaining = iter(chunks)
    return _count_codec.decode(next(remaining, b"")), map(codec.decode, remaining)
