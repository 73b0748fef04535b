"""The format of a segment, and the functions that read entries from segments.

A segment is a head followed by consecutive sealed entries. The head holds the last index, and a
checksum of the first and last index. It is needed because a corrupt engine may return a truncated
value. If that value ended on an entry boundary, nothing else would reveal the loss.

To find an entry, the reader follows the length fields from the start of the segment, which costs a
fifth of verifying each entry on the way. Every entry that is returned is verified. If the walk
meets an impossible header, the whole segment is verified so that the error names the right entry.
"""

from __future__ import annotations

import struct
import sys
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import accumulate
from typing import Any, Final, NamedTuple
from zlib import crc32

from mosaik.primitives.entry import (
    HEADER_SIZE,
    Corruption,
    Entry,
    split_sealed,
    unseal,
)
from mosaik.primitives.hard_state import LogId
from mosaik.storage.engine import SEGMENT_SIZE

__all__ = [
    "HEAD_SIZE",
    "EntryLocation",
    "ReadSegments",
    "Segment",
    "all_segments",
    "find",
    "valid_prefix",
    "pack",
    "read",
    "read_valid",
    "segment_after",
    "segment_suffix",
    "segment_of_entry",
    "split_segment",
]

#: `Engine.segments` bound to one log. The arguments are ``first``, ``last`` and ``limit``.
ReadSegments = Callable[[int, int, int], list[tuple[int, bytes]]]

#: A segment's head: its last index, and the checksum of its first and last index.
_HEAD: Final = struct.Struct(">QI")
#: The size of the head in bytes.
HEAD_SIZE: Final = _HEAD.size
#: The maximum number of entries in a segment.
_MAX_ENTRIES: Final = (SEGMENT_SIZE - _HEAD.size) // HEADER_SIZE
_ENDS: Final = struct.Struct(">QQ")
#: The payload length and the index in a sealed entry's header.
_WALK: Final = struct.Struct(">4xIQ")
#: The offset of the index in that header.
_INDEX_OFFSET: Final = 8
#: The approximate number of bytes to fetch from the engine at a time.
_READ_SIZE: Final = 1 << 20
_MAX_INDEX: Final = (1 << 63) - 1


class Segment(NamedTuple):
    """A segment to be written: its first and last index, and its bytes."""

    first: int
    last: int
    blob: bytes


class EntryLocation(NamedTuple):
    """An entry and its position in a segment.

    Attributes:
        first: The segment's first index.
        blob: The segment's bytes.
        end: The offset at which the entry ends.
        entry: The verified entry.
    """

    first: int
    blob: bytes
    end: int
    entry: Entry[Any]

    def truncated_segment(self) -> Segment:
        """Return the segment, truncated after this entry."""
        last = self.entry.index
        return Segment(self.first, last, _head(self.first, last) + self.blob[HEAD_SIZE : self.end])


def _head(first: int, last: int) -> bytes:
    return _HEAD.pack(last, crc32(_ENDS.pack(first, last)))


def _last_of(first: int, blob: bytes) -> int:
    """Return a segment's last index according to its head.

    Raises:
        Corruption: The head is corrupt.
    """
    if len(blob) >= HEAD_SIZE:
        last, checksum = _HEAD.unpack_from(blob)
        if checksum == crc32(_ENDS.pack(first, last)):
            return int(last)
    raise Corruption(first, "the head of its segment is corrupt")


def segment_suffix(first: int, blob: bytes, offset: int, index: int) -> Segment | None:
    """Return the rest of a segment as a segment of its own, without verifying it.

    Args:
        first: The segment's first index.
        blob: The segment's bytes.
        offset: The offset at which the rest begins.
        index: The index of the entry at that offset.

    Returns:
        The new segment, or None if the old one ends before that entry or its head is corrupt.
    """
    try:
        last = _last_of(first, blob)
    except Corruption:
        return None
    rest = blob[offset:]
    return Segment(index, last, _head(index, last) + rest) if last >= index and rest else None


def segment_after(first: int, blob: bytes, entry: LogId) -> Segment | None:
    """Return the part of a segment after an entry, even if that entry or an earlier one is corrupt.

    Returns:
        The new segment, or None if the old one ends at or before the entry. If the next entry
        cannot be found, the new segment is corrupt from its start, so the loss stays visible.
    """
    following = entry.index + 1
    try:
        last = _last_of(first, blob)
    except Corruption:
        # The segment's extent is unknown. A head of zeros keeps it so.
        return Segment(following, first - 1 + _MAX_ENTRIES, bytes(HEAD_SIZE))
    if last < following:
        return None
    return Segment(following, last, _head(following, last) + blob[_search(blob, first, entry) :])


def _search(blob: bytes, first: int, previous: LogId) -> int:
    """Return the offset of the entry after ``previous``, or the segment's size if it is not found."""
    index = previous.index + 1
    with suppress(Corruption):
        return _offset(blob, first, index)
    # The length fields lead astray. The entry is recognized by its index, its checksum and its link.
    needle, at = index.to_bytes(8), HEAD_SIZE + _INDEX_OFFSET
    while (at := blob.find(needle, at)) >= 0:
        with suppress(Corruption):
            if unseal(blob, at - _INDEX_OFFSET, expected=index).previous == previous.checksum:
                return at - _INDEX_OFFSET
        at += 1
    return len(blob)


def pack(entries: Sequence[Entry[Any]], sealed: list[bytes]) -> list[Segment]:
    """Pack consecutive entries into segments.

    Args:
        entries: The entries.
        sealed: Their sealed bytes, which the caller has collected already.
    """
    first = entries[0].index
    ends = list(accumulate(map(len, sealed)))
    capacity = SEGMENT_SIZE - HEAD_SIZE
    if ends[-1] <= capacity:
        return [_make_segment(first, sealed)]
    segments: list[Segment] = []
    start, offset = 0, 0
    while start < len(sealed):
        stop = max(start + 1, bisect_right(ends, offset + capacity))
        # Each segment is joined separately. One large string would cost an mmap and a munmap per
        # batch.
        segments.append(_make_segment(first + start, sealed[start:stop]))
        start, offset = stop, ends[stop - 1]
    return segments


def _make_segment(first: int, sealed: list[bytes]) -> Segment:
    last = first + len(sealed) - 1
    return Segment(first, last, b"".join([_head(first, last), *sealed]))


def segment_of_entry(index: int, sealed: bytes) -> bytes:
    """Return the segment that holds a single entry. The entry is not verified."""
    return _head(index, index) + sealed


def split_segment(first: int, blob: bytes) -> list[bytes]:
    """Return the sealed entries of a newly packed segment, without verifying them."""
    entries: list[bytes] = []
    offset = HEAD_SIZE
    for _ in range(first, _last_of(first, blob)):
        end = offset + HEADER_SIZE + _WALK.unpack_from(blob, offset)[0]
        entries.append(blob[offset:end])
        offset = end
    return [*entries, blob[offset:]]


def _offset(blob: bytes, first: int, index: int) -> int:
    """Return the offset of the entry ``index`` in a segment that begins with the entry ``first``.

    Raises:
        Corruption: The header of this entry or of an earlier one is invalid.
    """
    _last_of(first, blob)
    offset, at, size = HEAD_SIZE, first, len(blob)
    while offset + HEADER_SIZE <= size:
        length, found = _WALK.unpack_from(blob, offset)
        if found != at:
            break
        if at == index:
            return offset
        offset += HEADER_SIZE + length
        at += 1
    split_sealed(blob[HEAD_SIZE:], first=first)  # Raises for the first corrupt entry.
    raise Corruption(at, "it is missing")


def find(segments: ReadSegments, index: int) -> EntryLocation:
    """Return an entry together with its segment.

    Raises:
        Corruption: The entry is missing or corrupt.
    """
    for first, blob in segments(index, index, 1)[:1]:
        if first <= index:
            start = _offset(blob, first, index)
            entry: Entry[Any] = unseal(blob, start, expected=index)
            return EntryLocation(first, blob, start + len(entry.sealed), entry)
    raise Corruption(index, "it is missing")


def read(
    segments: ReadSegments,
    first: int,
    last: int,
    limit: int,
    decode: Callable[[bytes], Any] | None,
) -> Iterator[Entry[Any]]:
    """Yield the entries from ``first`` to ``last``, verifying each one and its link to the previous
    one.

    Stops after ``limit`` sealed bytes, but yields at least one entry.

    Raises:
        Corruption: For the first entry that is missing or corrupt.
    """
    expected, size = first, 0
    before: Entry[Any] | None = None
    while expected <= last:
        # The first segment may begin well before `expected`, so ask for one segment more than is
        # needed.
        found = segments(expected, last, min(limit - size, _READ_SIZE) + SEGMENT_SIZE)
        if not found or found[0][0] > expected:
            raise Corruption(expected, "it is missing")
        for segment_first, blob in found:
            if segment_first > expected:
                raise Corruption(expected, "it is missing")
            offset, end = (
                _offset(blob, segment_first, expected),
                min(last, _last_of(segment_first, blob)),
            )
            while expected <= end:
                entry = unseal(blob, offset, expected=expected, decode=decode)
                _check_link(before, entry)
                yield entry
                before = entry
                expected += 1
                offset += len(entry.sealed)
                size += len(entry.sealed)
                if size >= limit:
                    return


def read_valid(segments: ReadSegments, first: int, last: int) -> Iterator[Entry[Any]]:
    """Yield the readable entries of a range, and skip the corrupt ones."""
    while first <= last:
        try:
            # With this check, each corrupt entry costs only one segment read.
            _ = find(segments, first)
            for entry in read(segments, first, last, sys.maxsize, None):
                first = entry.index + 1
                yield entry
        except Corruption:
            first += 1


def _check_link(before: Entry[Any] | None, entry: Entry[Any]) -> None:
    if before is None:
        return
    if entry.previous != before.checksum:
        raise Corruption(entry.index, "it does not continue the entry before it")
    if entry.term < before.term or entry.time_ms < before.time_ms:
        raise Corruption(entry.index, "its term or time goes back")


def all_segments(segments: ReadSegments) -> Iterator[list[tuple[int, bytes]]]:
    """Yield all segments of a log, unverified, in lists of about a megabyte."""
    first = skipped = 0
    # The engine starts with the segment that may hold `first`. That is the previous segment again,
    # which may be large, so its size is added to the limit.
    while found := [
        segment
        for segment in segments(first, _MAX_INDEX, _READ_SIZE + skipped)
        if segment[0] >= first
    ]:
        yield found
        first, skipped = found[-1][0] + 1, len(found[-1][1])


def valid_prefix(first: int, blob: bytes, pruned: int = 0) -> tuple[Entry[Any] | None, int]:
    """Find the last valid entry of a segment.

    Args:
        first: The segment's first index.
        blob: The segment's bytes.
        pruned: The last pruned index. Corruption up to this entry is ignored.

    Returns:
        The last entry before any corruption (or None), and the highest index that the segment may
        have held according to its head. If the head is corrupt, the segment may have been
        truncated. No entry is valid then, and the segment is assumed to have held the maximum
        number of entries. An overestimate only delays the replica, but an underestimate would make
        it forget acknowledged entries.
    """
    try:
        last = _last_of(first, blob)
    except Corruption:
        return None, first - 1 + _MAX_ENTRIES
    valid: Entry[Any] | None = None
    offset, index = HEAD_SIZE, first
    if first <= pruned < last:
        index = pruned + 1
        try:
            offset = _offset(blob, first, index)
        except Corruption:
            return None, last
    while index <= last:
        try:
            entry: Entry[Any] = unseal(blob, offset, expected=index)
            _check_link(valid, entry)
        except Corruption:
            break
        valid = entry
        index += 1
        offset += len(entry.sealed)
    return valid, last
