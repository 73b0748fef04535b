"""Encode a long list of records as snapshot chunks, each small enough not to stall the event loop."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from typing import Any, Final, TypeVar

from mosaik.errors import CodecError
from mosaik.primitives.encoding.codec import Codec

T = TypeVar("T")

#: A chunk ends at this many records, or with the record that takes it to this many bytes.
_CHUNK_RECORDS: Final = 2000
_CHUNK_BYTES: Final = 256 << 10


def drain(records: list[T]) -> Iterator[T]:
    """Yield the items of a list while emptying it, so that they are freed in small steps."""
    records.reverse()
    while records:
        yield records.pop()


def encode_records(records: Iterable[T], size: Callable[[T], int]) -> Iterator[bytes]:
    """Yield the records in chunks. ``size`` returns the approximate size of a record in bytes."""
    chunk: list[T] = []
    total = 0
    for record in records:
        chunk.append(record)
        total += size(record)
        if len(chunk) == _CHUNK_RECORDS or total >= _CHUNK_BYTES:
            yield _codec(Any).encode(chunk)
            chunk, total = [], 0
    if chunk:
        yield _codec(Any).encode(chunk)


@cache
def _codec(of: Any) -> Codec[list[Any]]:
    return Codec(list[of], limit=sys.maxsize)


def decode_records(chunks: Iterator[bytes], of: Any, count: int) -> Iterator[Any]:
    """Yield ``count`` records of the type ``of``, and take only their chunks from the iterator.

    Raises:
        CodecError: A chunk is invalid or missing.
    """
    while count > 0:
        records = _codec(of).decode(next(chunks, b""))
        count -= len(records)
        yield from records
    if count:
        raise CodecError(f"a snapshot chunk has {-count} surplus records")
