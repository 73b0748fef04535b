"""Putting entries where damaged ones stand, once somebody has given them.

Each entry names the checksum of the one before it, and so does the first one behind the gap: whatever fits
between two good entries is what stood there. At the end of the log the watermark says how it ended.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import Any, Final

from mosaik.primitives.entry import Corruption, Entry
from mosaik.primitives.hard_state import LogId
from mosaik.storage.store.format.segments import (
    HEAD_SIZE,
    ReadSegments,
    Segment,
    find,
    pack,
    read_valid,
    segment_suffix,
)

__all__ = ["overwrite_entries", "splice"]

_LAST: Final = (1 << 63) - 1


def splice(
    rows: ReadSegments, anchor: LogId, mark: LogId, entries: Sequence[Entry[Any]]
) -> list[Segment] | None:
    """The rows that put entries back into a log; None when they are not what stood there, or too few.

    Args:
        anchor: where the log begins.
        mark: where it ended when it was last acknowledged.
        entries: from the damaged one on, as many as were given.
    """
    if not entries or any(
        two.index != one.index + 1 or two.previous != one.checksum for one, two in pairwise(entries)
    ):
        return None
    first = entries[0].index
    before = anchor.checksum
    if first - 1 != anchor.index:
        try:
            before = find(rows, first - 1).entry.checksum
        except Corruption:
            return None
    if entries[0].previous != before:
        return None
    known, end = _known(rows, entries), mark.index - first
    # The watermark may be late: then nobody knows how the log ended.
    if 0 <= end < len(entries) and entries[end].checksum == mark.checksum:
        known = max(known, end + 1)
    return overwrite_entries(rows, entries[:known]) if known else None


def _known(rows: ReadSegments, entries: Sequence[Entry[Any]]) -> int:
    """How many of these certainly stood there, since one behind them can be read and continues them."""
    first, known = entries[0].index, 0
    for entry in read_valid(rows, first + 1, entries[-1].index + 1):
        if entry.previous != entries[entry.index - first - 1].checksum:
            break
        known = entry.index - first
    return known


def overwrite_entries(rows: ReadSegments, entries: Sequence[Entry[Any]]) -> list[Segment]:
    """The rows that put entries in the place of those with the same indices, and leave all that follow.

    Each old row is replaced by one that begins with the same entry, so that none has to be deleted.
    """
    first, last = entries[0].index, entries[-1].index
    made: list[Segment] = []
    starts = [first]
    row, blob, offset = first, b"", 0
    with suppress(Corruption):  # nobody needs what was pruned
        before = find(rows, first - 1)
        row, blob, offset = before.first, before.blob, before.end
        if offset < len(blob):
            made.append(before.row())
    for start, content in _rows_behind(rows, first - 1):
        if start > last:
            break
        if start > first:
            starts.append(start)
        row, blob, offset = start, content, HEAD_SIZE
    for start, end in pairwise([*starts, last + 1]):
        given = entries[start - first : end - first]
        made += pack(given, [entry.sealed for entry in given])
    # Should these be the very entries that stood there, what follows begins where they end, whatever is
    # damaged on the way. If they are others, nothing that follows can be read as an entry.
    offset += sum(len(entry.sealed) for entry in entries[max(row, first) - first :])
    with suppress(Corruption):
        behind = find(rows, last + 1)
        row, blob, offset = behind.first, behind.blob, behind.end - len(behind.entry.sealed)
    rest = segment_suffix(row, blob, offset, last + 1) if row <= last else None
    return [*made, rest] if rest is not None else made


def _rows_behind(rows: ReadSegments, index: int) -> Iterator[tuple[int, bytes]]:
    """The rows that begin after an index, in order."""
    limit = 1
    while True:
        found = rows(index, _LAST, limit)
        behind = [row for row in found if row[0] > index]
        yield from behind
        size = sum(len(blob) for _, blob in found)
        if not behind and size < limit:
            return  # there is no more
        limit = 2 * size + 1
        index = behind[-1][0] if behind else index
