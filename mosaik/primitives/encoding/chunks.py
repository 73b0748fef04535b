"""Encode a long list of records as snapshot chunks, each small enough not to stall the event loop."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from typing import Any, Final, TypeVar

from mosaik.errors import CodecError
from mosaik.primitives.encoding.codec import Codec

__all__ = ["decode_records", "encode_records"]

T = TypeVar("T")

#: A chunk ends at this many records, or with the record that takes it to this many bytes.
_CHUNK_RECORDS: Final = 2000
_CHUNK_BYTES: Final = 256 << 10


def encode_records(records: list[T], size: Callable[[T], int]) -> Iterator[bytes]:
    """Yield the records in chunks. The list is emptied meanwhile, which frees it in small steps.

    Args:
        records: A list of immutable records that the caller no longer uses.
        size: Returns the approximate size of a record in bytes.
    """
    codec: Codec[Any] = Codec(Any, limit=sys.maxsize)
    records.reverse()
    while records:
        chunk: list[T] = []
        total = 0
        while records and len(chunk) < _CHUNK_RECORDS and total < _CHUNK_BYTES:
            chunk.append(records.pop())
            total += size(chunk[-1])
        yield codec.encode(chunk)


def decode_records(chunks: Iterator[bytes], of: Any, count: int) -> Iterator[Any]:
    """Yield ``count`` records of the type ``of``, and take only their chunks from the iterator.

    Raises:
        CodecError: A chunk is invalid or missing.
    """
    codec: Codec[list[Any]] = Codec(list[of], limit=sys.maxsize)
    while count > 0:
        records = codec.decode(next(chunks, b""))
        count -= len(records)
        yield from records
    if count:
        raise CodecError(f"a snapshot chunk has {-count} surplus records")
