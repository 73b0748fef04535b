"""Encode and decode the snapshot of a `Map` without stalling the event loop.

A worker thread holds the interpreter lock for the whole of one call into C. So every step here,
including freeing memory, handles a bounded number of items. Only the first copy cannot be divided.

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
from mosaik.primitives.encoding.codec import Codec

__all__ = ["RemovalCount", "decode_items", "encode_items", "free_items"]

#: A chunk ends at this many items, or with the item that takes it to this many bytes.
_CHUNK_ITEMS: Final = 2000
_CHUNK_BYTES: Final = 256 << 10
#: The start of a MessagePack array with a 16-bit length.
_ARRAY: Final = struct.Struct(">BH")
_ARRAY_TAG: Final = 0xDC
_count_codec: Final[Codec[int]] = Codec(int)


class RemovalCount:
    """The number of keys removed from a dict since it was empty. It selects the faster way to copy."""

    def __init__(self) -> None:
        self.value = 0

    def __getstate__(self) -> None:
        """Hide the value from comparisons of replicas: it is not part of the replicated state."""


def encode_items(items: dict[Any, Any], removals: RemovalCount) -> Iterator[bytes]:
    """Copy a dict now, and return an iterator that encodes the copy. Values must never be modified."""
    # `dict.copy` is fastest, unless a third of the dict's entries are the holes of removed keys. Then
    # it inserts each key again, which takes ten times as long as making two lists.
    if removals.value * 2 <= len(items):
        return _encode_dict(items.copy())
    return _encode_lists(list(items), list(items.values()))


def _encode_dict(items: dict[Any, Any]) -> Iterator[bytes]:
    yield from _encode(len(items), iter(items.items()))
    free_items(items)


def _encode_lists(keys: list[Any], values: list[Any]) -> Iterator[bytes]:
    yield from _encode(len(keys), zip(keys, values, strict=True))
    while keys:
        del keys[-_CHUNK_ITEMS:], values[-_CHUNK_ITEMS:]


def _encode(count: int, pairs: Iterator[tuple[Any, Any]]) -> Iterator[bytes]:
    yield _count_codec.encode(count)
    append = Codec[Any](Any).appender()
    while count:
        chunk, length = bytearray(_ARRAY.size), 0
        for pair in islice(pairs, _CHUNK_ITEMS):
            append(pair, chunk, -1)
            length += 1
            if len(chunk) >= _CHUNK_BYTES:
                break
        _ARRAY.pack_into(chunk, 0, _ARRAY_TAG, length)
        count -= length
        yield bytes(chunk)


def decode_items(chunks: Iterable[bytes], key: Any, value: Any) -> dict[Any, Any]:
    """Return the dict that `encode_items` encoded, given the types of its keys and values.

    Raises:
        CodecError: A chunk is invalid, missing or surplus.
    """
    codec: Codec[list[tuple[Any, Any]]] = Codec(list[tuple[key, value]], limit=sys.maxsize)
    remaining = iter(chunks)
    count = _count_codec.decode(next(remaining, b""))
    items: dict[Any, Any] = {}
    for chunk in remaining:
        items.update(codec.decode(chunk))
    if len(items) != count:
        raise CodecError(f"the snapshot of a Map with {count} keys holds {len(items)}")
    return items


def free_items(items: dict[Any, Any]) -> None:
    """Empty a dict item by item, so that other threads can run meanwhile."""
    pop = items.popitem
    while items:
        pop()
