"""Repair of corrupt entries: replacement with another replica's copies, or removal.

Each entry contains the checksum of its predecessor. A run of entries that links to the valid
entries on both sides of a gap is therefore the run that was there originally. At the end of the
log, the watermark takes the place of the following entry.

Entries that the log's snapshot covers are removed instead, without being read. An ordinary prune
reads its last entry, and keeps the segment that holds it. Here the snapshot supplies the id of that
entry, and the later entries of the segment move to a segment of their own. Nothing at or below the
snapshot then remains that could hide them.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import Any, Final

from msgspec.structs import replace

from mosaik.primitives.encryption import OVERHEAD
from mosaik.primitives.entry import Corruption, Entry
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.run import runs_of
from mosaik.storage.framework.format.metadata import LogMetadata
from mosaik.storage.framework.format.segments import (
    HEAD_SIZE,
    ReadSegments,
    Segment,
    expanded,
    find,
    pack,
    read_valid,
    segment_after,
    segment_suffix,
)
from mosaik.storage.framework.state import LogState, starts_from

_MAX_INDEX: Final = (1 << 63) - 1


def splice(
    segments: ReadSegments, last_pruned: LogId, mark: LogId, entries: Sequence[Entry[Any]]
) -> list[Segment] | None:
    """Return the segments (blocks of entries) to store so that a peer's copies replace corrupt entries.

    The copies in ``entries`` start at the first corrupt entry. Return None unless their checksums link them
    to the entry before them, and to a later stored entry or to ``mark``, the last acknowledged entry.
    """
    if not entries or any(
        right.index != left.index + 1 or right.previous != left.checksum
        for left, right in pairwise(entries)
    ):
        return None
    first = entries[0].index
    before = last_pruned.checksum
    if first - 1 != last_pruned.index:
        try:
            before = find(segments, first - 1).entry.checksum
        except Corruption:
            return None
    if entries[0].previous != before:
        return None
    proved, end = _count_proved(segments, entries), mark.index - first
    # The watermark proves the entries up to its mark. If it lags, the later ones cannot be proved.
    if 0 <= end < len(entries) and entries[end].checksum == mark.checksum:
        proved = max(proved, end + 1)
    return overwrite_entries(segments, entries[:proved]) if proved else None


def _count_proved(segments: ReadSegments, entries: Sequence[Entry[Any]]) -> int:
    """Return how many of a peer's ``entries`` are confirmed as the originals by the local log.

    Each entry contains the checksum of its predecessor, so a valid stored entry confirms all copies before
    it.
    """
    first, proved = entries[0].index, 0
    for entry in read_valid(segments, first + 1, entries[-1].index + 1):
        if entry.previous != entries[entry.index - first - 1].checksum:
            break
        proved = entry.index - first
    return proved


def overwrite_entries(segments: ReadSegments, entries: Sequence[Entry[Any]]) -> list[Segment]:
    """Return the segments (blocks of entries) that overwrite these entries and keep all later ones.

    Each old segment is replaced by one with the same first index, so that none has to be deleted. The entries
    are encoded one by one, and not in groups with a common header.
    """
    first, last = entries[0].index, entries[-1].index
    result: list[Segment] = []
    starts = [first]
    segment_first, blob, offset = first, b"", 0
    with suppress(Corruption):  # The previous entry may have been pruned.
        before = find(segments, first - 1)
        segment_first, blob, offset = before.first, before.blob, before.end
        if offset < len(blob):
            result.append(before.truncated_segment())
    for start, content in _segments_after(segments, first - 1):
        if start > last:
            break
        if start > first:
            starts.append(start)
        segment_first, blob, offset = start, expanded(start, content), HEAD_SIZE
    for start, end in pairwise([*starts, last + 1]):
        result += pack(runs_of(entries[start - first : end - first]), as_runs=False)
    # If these are the original entries, the rest of the segment begins exactly where they end,
    # whatever is corrupt in between. If they are not, the rest will fail verification.
    offset += sum(len(entry.sealed) for entry in entries[max(segment_first, first) - first :])
    with suppress(Corruption):
        following = find(segments, last + 1)
        segment_first, blob = following.first, following.blob
        offset = following.end - len(following.entry.sealed)
    last_id = LogId(entries[-1].term, last, entries[-1].checksum)
    rest = segment_suffix(segment_first, blob, last_id, offset) if segment_first <= last else None
    return [*result, rest] if rest is not None else result


def _segments_after(segments: ReadSegments, index: int) -> Iterator[tuple[int, bytes]]:
    """Yield the ``(first index, data)`` of each stored block of entries that begins after ``index``."""
    limit = 1
    while True:
        fetched = segments(index, _MAX_INDEX, limit)
        following = [each for each in fetched if each[0] > index]
        yield from following
        size = sum(len(blob) for _, blob in fetched)
        if not following and size < limit:
            return  # The engine has no more segments.
        limit = 2 * size + OVERHEAD + 1  # The engine counts encrypted bytes.
        index = following[-1][0] if following else index


def uncovered_segments(segments: ReadSegments, last_included: LogId) -> list[Segment]:
    """Return the entries after ``last_included`` that share its stored block, as a block of their own.

    A caller that deletes every block (segment) which begins at or below ``last_included`` must store the
    result again. The list is empty if there are no such entries.
    """
    following = last_included.index + 1
    for first, blob in segments(following, following, 1)[:1]:
        if first < following and (rest := segment_after(first, blob, last_included)):
            return [rest]
    return []


def has_hidden_start(segments: ReadSegments, last_pruned: LogId) -> bool:
    """Return True if the log's first entry is unreadable and shares its stored block with pruned entries.

    Corruption among those pruned entries can make the first entry unreachable although it is intact.
    """
    with suppress(Corruption):
        find(segments, last_pruned.index + 1)
        return False
    return bool(uncovered_segments(segments, last_pruned))


def pruned_metadata(metadata: LogMetadata, last_included: LogId, max_index: int) -> LogMetadata:
    """Return a log's metadata after a prune up to its snapshot. The log may have reached ``max_index``."""
    following, starts = last_included.index + 1, metadata.term_starts
    has_more = max(max_index, metadata.suspect, starts[-1][0] if starts else 0) >= following
    return replace(
        metadata,
        last_pruned=last_included,
        # A term start proves that its entry existed, so there must be none beyond the end.
        term_starts=starts_from(starts, following) if has_more and starts else (),
        suspect=metadata.suspect if metadata.suspect >= following else 0,
        faulty_index=max(metadata.faulty_index, following)
        if has_more and metadata.faulty_index
        else 0,
        revision=metadata.revision + 1,
    )


def pruned_state(state: LogState, metadata: LogMetadata) -> LogState:
    """Return the state of an open log after `pruned_metadata` was stored."""
    following = metadata.last_pruned.index + 1
    has_more = state.last_id.index >= following
    return replace(
        state,
        last_pruned=metadata.last_pruned,
        term_starts=starts_from(state.term_starts, following) if has_more else (),
        last_time_ms=state.last_time_ms if has_more else 0,
        revision=metadata.revision,
    )
