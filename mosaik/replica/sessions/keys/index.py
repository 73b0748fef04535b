"""The hash index over the idempotency keys, which finds a key's possible positions in the `KeyTable`.

The table numbers its keys in log order, so a key's number is its position. The index is local to a replica.
The table confirms every suggestion, so the index decides nothing.

A key belongs to one of `BUCKETS` byte strings. Each has entries of eight bytes, from the oldest to the
newest: a tag from the key's hash, and the low bits of the key's number. A secret salt keeps callers from
aiming at one bucket. Buckets exist only while they have entries, so an empty index takes no memory.

A change replaces a bucket, so a copy of the index shares all of them, and another thread may read it.
"""

import os
import struct
from bisect import bisect_left
from collections.abc import Iterator
from typing import Final, Self

from msgspec import Struct

BUCKETS: Final = 1 << 14
#: The bits of a number that an entry has. A table holds far fewer keys than they can tell apart.
NUMBER_MASK: Final = (1 << 32) - 1
_ENTRY: Final = struct.Struct("<II")
_TAG: Final = struct.Struct("<I")
_SWEPT_AT_ONCE: Final = 64


class BucketRow(Struct, array_like=True, tag=12, gc=False):
    """One bucket of the hash index over the idempotency keys, as it is saved for a fast restart."""

    number: int
    entries: bytes


def new_salt() -> int:
    """Return a random odd number of 64 bits. The index hashes a key by taking it modulo this number."""
    return int.from_bytes(os.urandom(8)) | 1 << 63 | 1


class KeyIndex:
    """A hash index from an idempotency key to the positions (numbers) that it may have in a `KeyTable`.

    In the methods, ``stop`` is the number that the table's next key will get. ``expired_pages`` is how many
    pages of keys have expired so far. It sets the bucket at which `sweep` continues to remove expired keys,
    so that every bucket is reached despite restarts.
    """

    def __init__(self, salt: int = 0, expired_pages: int = 0) -> None:
        #: It is 0 until the first key.
        self.salt = salt
        self._buckets: dict[int, bytes] = {}
        #: The next bucket to sweep, and how many are due.
        self._cursor = expired_pages * _SWEPT_AT_ONCE % BUCKETS
        self.unswept = 0

    def copy(self) -> Self:
        twin = type(self)(self.salt)
        twin._buckets = self._buckets.copy()
        twin._cursor = self._cursor
        twin.unswept = self.unswept
        return twin

    def add(self, key: bytes, number: int) -> None:
        if not self.salt:
            self.salt = new_salt()
        code = int.from_bytes(key) % self.salt
        at = code % BUCKETS
        entry = _ENTRY.pack(code >> 32, number & NUMBER_MASK)
        self._buckets[at] = self._buckets.get(at, b"") + entry

    def suggest(self, key: bytes, stop: int) -> list[int]:
        """Return the positions in the key table at which ``key`` may be, the newest first.

        Some may be wrong, but none is missing.
        """
        numbers: list[int] = []
        if not self._buckets:
            return numbers
        code = int.from_bytes(key) % self.salt
        bucket = self._buckets.get(code % BUCKETS, b"")
        tag = _TAG.pack(code >> 32)
        offset = bucket.rfind(tag)
        while offset >= 0:
            if not offset % _ENTRY.size:
                numbers.append(_number_at(bucket, offset, stop))
            offset = bucket.rfind(tag, 0, offset + _TAG.size - 1)
        return numbers

    def want_sweep(self, pages: int) -> None:
        """Note that ``pages`` pages of keys have expired, so that `sweep` removes them from the index.

        Each page makes one more call of `sweep` due.
        """
        self.unswept = min(BUCKETS, self.unswept + pages * _SWEPT_AT_ONCE)

    def sweep(self, first: int, stop: int) -> None:
        """Remove the expired keys, whose numbers are below ``first``, from the next few buckets."""
        buckets = self._buckets
        for _ in range(min(self.unswept, _SWEPT_AT_ONCE)):
            at = self._cursor = (self._cursor + 1) % BUCKETS
            self.unswept -= 1
            if rest := _from_number(buckets.get(at, b""), first, stop):
                buckets[at] = rest
            else:
                buckets.pop(at, None)
        if not buckets:
            buckets.clear()  # Only that makes a dict shrink.

    def rows(self) -> Iterator[BucketRow]:
        return map(BucketRow, self._buckets, self._buckets.values(), strict=False)

    def load(self, row: BucketRow) -> None:
        self._buckets[row.number] = row.entries


def _number_at(bucket: bytes, offset: int, stop: int) -> int:
    """Return the key's position in the table for the index entry at ``offset`` in ``bucket``.

    The entry stores only the low 32 bits. The others follow from ``stop``, the position of the next key.
    """
    low: int = _ENTRY.unpack_from(bucket, offset)[1]
    return stop - 1 - ((stop - 1 - low) & NUMBER_MASK)


def _from_number(bucket: bytes, first: int, stop: int) -> bytes:
    offsets = range(0, len(bucket), _ENTRY.size)
    count = bisect_left(offsets, first, key=lambda offset: _number_at(bucket, offset, stop))
    return bucket[count * _ENTRY.size :]
