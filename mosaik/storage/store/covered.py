"""Removal of the entries that a log's snapshot covers, without reading them.

An ordinary prune reads its last entry, and keeps the segment that holds it. Neither works if that
segment is corrupt. The snapshot supplies the id of the last entry instead, and the later entries of
the segment are moved to a segment of their own. Nothing at or below the snapshot then remains that
could hide them.
"""

from __future__ import annotations

from contextlib import suppress

from msgspec.structs import replace

from mosaik.primitives.entry import Corruption
from mosaik.primitives.hard_state import LogId
from mosaik.storage.store.format.metadata import LogRecord
from mosaik.storage.store.format.segments import ReadSegments, Segment, find, segment_after
from mosaik.storage.store.state import LogState, starts_from

__all__ = ["has_hidden_start", "pruned_record", "pruned_state", "uncovered_segments"]


def uncovered_segments(segments: ReadSegments, last_included: LogId) -> list[Segment]:
    """Return what to store again after deleting every segment that begins at or below an entry."""
    following = last_included.index + 1
    for first, blob in segments(following, following, 1)[:1]:
        if first < following and (rest := segment_after(first, blob, last_included)):
            return [rest]
    return []


def has_hidden_start(segments: ReadSegments, last_pruned: LogId) -> bool:
    """Return True if corruption among the pruned entries makes the first entry unreachable."""
    with suppress(Corruption):
        find(segments, last_pruned.index + 1)
        return False
    return bool(uncovered_segments(segments, last_pruned))


def pruned_record(record: LogRecord, last_included: LogId, max_index: int) -> LogRecord:
    """Return a log's record after a prune up to its snapshot.

    Args:
        record: The current record.
        last_included: The snapshot's last entry.
        max_index: The highest index that the log may have held.
    """
    following, starts = last_included.index + 1, record.term_starts
    has_more = max(max_index, record.suspect, starts[-1][0] if starts else 0) >= following
    return replace(
        record,
        last_pruned=last_included,
        # A term start proves that its entry existed, so there must be none beyond the end.
        term_starts=starts_from(starts, following) if has_more and starts else (),
        suspect=record.suspect if record.suspect >= following else 0,
        faulty_index=max(record.faulty_index, following) if has_more and record.faulty_index else 0,
        revision=record.revision + 1,
    )


def pruned_state(state: LogState, record: LogRecord) -> LogState:
    """Return the state of an open log after `pruned_record` was stored."""
    following = record.last_pruned.index + 1
    has_more = state.last_id.index >= following
    return replace(
        state,
        last_pruned=record.last_pruned,
        term_starts=starts_from(state.term_starts, following) if has_more else (),
        last_time_ms=state.last_time_ms if has_more else 0,
        revision=record.revision,
    )
