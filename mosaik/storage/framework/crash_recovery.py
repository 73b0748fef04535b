"""Recovery of a log's state when it is opened.

Theory of operation
-------------------
The engine has already run its own crash recovery, and may have dropped data silently. `recover`
reads the log's last segment and the segment at the watermark, and never scans the log. It checks
three things:

- The log reaches at least to the last acknowledged entry.
- The entry there is the one that was acknowledged.
- The log's metadata is at least as new as the acknowledged revision.

If a check fails, it raises `CorruptEntry`. Beyond the watermark, a write torn by a power loss
looks the same as later corruption. A corrupt tail there is kept and reported (`GroupLog.suspect`),
but not returned by reads. Corruption earlier in the log is detected when those entries are read.
"""

import sys
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from mosaik.errors import CodecError, CorruptEntry
from mosaik.primitives.entry import Corruption, Entry
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.membership import Replica, configuration_codec
from mosaik.primitives.position import IndexRange
from mosaik.storage.engine import Engine
from mosaik.storage.framework.format.metadata import LogMetadata, log_metadata_codec
from mosaik.storage.framework.format.segments import (
    ReadSegments,
    find,
    read,
    read_valid,
    valid_prefix,
)
from mosaik.storage.framework.format.watermark import Mark, Watermark
from mosaik.storage.framework.state import LogState, TermStarts, log_id_of, starts_before

_REMEDY: Final = (
    "or, if the group still works without this node, rejoin as a new member with `mosaik "
    "log reset URL --group ID`. If it does not, reset nothing: `mosaik recover plan` finds what is left"
)


class _End(NamedTuple):
    """The last valid entry of a log, and the highest index that the engine may have held."""

    last: Entry[Any] | None
    max_index: int


def is_complete(engine: Engine, watermark: Watermark | None, *, url: str) -> bool:
    """Return True if every log holds all the data that the ``watermark`` file records as acknowledged."""
    if watermark is None:
        return True
    try:
        for log in watermark.logs:
            metadata = log_metadata_codec.decode(engine.meta(log) or b"", url=url)
            if metadata.faulty_index:
                return False
            segments = partial(engine.segments, log)
            recover(metadata, segments, engine.last_segment(log), watermark.mark(log), url=url)
    except CorruptEntry:
        return False
    return True


def recover(
    metadata: LogMetadata,
    segments: ReadSegments,
    last_segment: tuple[int, bytes] | None,
    mark: Mark,
    *,
    url: str,
) -> LogState:
    """Rebuild a log's in-memory state from its metadata and its last stored entries.

    ``mark`` records how far the log was acknowledged. Raise `CorruptEntry` if acknowledged data is lost.
    """
    last_pruned = metadata.last_pruned
    end = _find_end(segments, last_segment, last_pruned)
    if metadata.faulty_index:
        end = _end_before(
            segments, metadata.faulty_index, last_pruned, max(end.max_index, mark.last_id.index)
        )
    while end.last and end.last.index <= metadata.suspect and not _has_term_of(metadata, end.last):
        # A corrupt tail has become readable again, but a batch has since removed its terms from the
        # metadata.
        end = _end_before(segments, end.last.index, last_pruned, end.max_index)
    last_id = log_id_of(end.last) if end.last else last_pruned
    # Every term start in the metadata proves that an entry existed at that index.
    max_index = max(end.max_index, metadata.suspect, _last_start(metadata))
    if not metadata.faulty_index:
        _check_end(mark.last_id, last_id, last_pruned, segments, url)
    if reason := describe_stale_metadata(metadata, mark):
        raise CorruptEntry(0, reason, url=url)
    if end.last and not _has_term_of(metadata, end.last):
        raise CorruptEntry(last_id.index, "the log's metadata knows no such term there", url=url)
    return LogState(
        hard_state=metadata.hard_state,
        last_pruned=last_pruned,
        last_id=last_id,
        last_time_ms=end.last.time_ms if end.last else 0,
        term_starts=starts_before(metadata.term_starts, last_id.index + 1),
        snapshot=metadata.snapshot,
        suspect=IndexRange(last_id.index + 1, max_index) if max_index > last_id.index else None,
        suspect_term=max(last_id.term, metadata.suspect_term, last_term(metadata)),
        has_corrupt_tail=max(end.max_index, _last_start(metadata)) > last_id.index,
        revision=metadata.revision,
        faulty_index=metadata.faulty_index,
    )


def state_from_metadata(metadata: LogMetadata) -> LogState:
    """Return the state of a log whose end cannot be read. It has no valid entries."""
    return LogState(
        hard_state=metadata.hard_state,
        last_pruned=metadata.last_pruned,
        last_id=metadata.last_pruned,
        snapshot=metadata.snapshot,
        revision=metadata.revision,
    )


def describe_stale_metadata(metadata: LogMetadata, mark: Mark) -> str:
    """Return an error message if the stored metadata is older than the last acknowledged one, or else ""."""
    if metadata.revision >= mark.revision:
        return ""
    return (
        f"a log lacks the last vote, truncation or other change that was acknowledged: its revision is "
        f"{metadata.revision}, and {mark.revision} was acknowledged; restore the store from a backup "
        f"that has it, {_REMEDY}"
    )


def _has_term_of(metadata: LogMetadata, entry: Entry[Any]) -> bool:
    """Return True if the entry has the term that the log's metadata records for its index."""
    starts = starts_before(metadata.term_starts, entry.index + 1)
    return bool(starts) and starts[-1][1] == entry.term


def _last_start(metadata: LogMetadata) -> int:
    return metadata.term_starts[-1][0] if metadata.term_starts else 0


def last_term(metadata: LogMetadata) -> int:
    """Return the term of the log's last acknowledged entry, without reading any entry.

    The metadata has that term, because it is written together with the first entry of each term.
    """
    return metadata.term_starts[-1][1] if metadata.term_starts else metadata.last_pruned.term


def _find_end(
    segments: ReadSegments, last_segment: tuple[int, bytes] | None, last_pruned: LogId
) -> _End:
    """Find the log's last valid entry by searching its stored blocks backwards.

    It is nearly always in the last block.
    """
    segment, max_index = last_segment, 0
    while segment is not None:
        first, blob = segment
        valid, segment_end = valid_prefix(first, blob, last_pruned.index)
        max_index = max(max_index, segment_end)
        if valid is not None and valid.index > last_pruned.index:
            return _End(valid, max_index)
        before = max(first - 1, 0)
        if before <= last_pruned.index:
            break
        segment = next((r for r in segments(before, before, 1)[:1] if r[0] < first), None)
    return _End(None, max_index)


def _end_before(
    segments: ReadSegments, faulty_index: int, last_pruned: LogId, max_index: int
) -> _End:
    """Return the end of the log at the last valid entry before ``faulty_index``."""
    index = faulty_index - 1
    while index > last_pruned.index:
        try:
            return _End(find(segments, index).entry, max_index)
        except Corruption as corruption:
            index = min(index, corruption.index) - 1
    return _End(None, max_index)


def last_stored_index(metadata: LogMetadata, last_segment: tuple[int, bytes] | None) -> int:
    """Return the index of a log's last stored entry, whether or not that entry is readable."""
    return (
        valid_prefix(*last_segment, metadata.last_pruned.index)[1]
        if last_segment is not None
        else 0
    )


def rebuild_term_starts(
    metadata: LogMetadata, segments: ReadSegments, max_index: int
) -> TermStarts:
    """Return the ``(first index, term)`` of each term in a log whose metadata records a corrupt entry.

    The terms after that entry are found by reading the entries, because any batch written since the
    corruption was recorded has removed them from the metadata.
    """
    starts = starts_before(metadata.term_starts, metadata.faulty_index)
    with suppress(CorruptEntry):  # The engine cannot read any further.
        for entry in read_valid(segments, metadata.faulty_index, max_index):
            if not starts or entry.term > starts[-1][1]:
                starts = (*starts, (entry.index, entry.term))
    return starts


def is_readable_after_fault(metadata: LogMetadata, segments: ReadSegments, max_index: int) -> bool:
    """Return True if the entry that is recorded as corrupt, and all later ones, now pass verification."""
    last_pruned = metadata.last_pruned
    first = max(metadata.faulty_index - 1, last_pruned.index + 1)
    try:
        return all(
            entry.index > last_pruned.index + 1 or entry.previous == last_pruned.checksum
            for entry in read(segments, first, max_index, sys.maxsize)
        )
    except Corruption, CorruptEntry:
        return False


def is_corrupt(segments: ReadSegments, index: int) -> bool:
    """Return True if an entry is missing or fails verification.

    A valid entry that differs from the acknowledged one is not reported as corrupt. In that case the database
    has lost more than this entry.
    """
    try:
        find(segments, index)
    except Corruption:
        return True
    return False


def has_other_voters(metadata: LogMetadata, segments: ReadSegments) -> bool:
    """Return True if the group certainly has another voter, judging by the last readable configuration.

    Only a leader can replace a corrupt entry. A sole voter would wait for a leader forever, or truncate its
    own log.
    """
    hard_state = metadata.hard_state
    this_replica = Replica(metadata.identity.peer, hard_state.store, hard_state.incarnation)
    covered = dict(metadata.snapshot.metadata.configs) if metadata.snapshot is not None else {}
    for unreadable, index in enumerate(sorted({*hard_state.configs, *covered}, reverse=True)):
        with suppress(Corruption, CodecError):
            configuration = (
                covered[index]
                if index in covered
                else configuration_codec.decode(find(segments, index).entry.payload)
            )
            if unreadable and configuration.find(this_replica) is None:
                return False  # Forcing a new cluster removed all other voters at once.
            # Voters change one at a time, so each unreadable configuration may have removed one of
            # these.
            return (
                len([voter for voter in configuration.voters if voter != this_replica]) > unreadable
            )
    return False


def _check_end(
    mark: LogId, last_id: LogId, last_pruned: LogId, segments: ReadSegments, url: str
) -> None:
    if mark.index < last_pruned.index or not mark.index:
        return
    if last_id.index < mark.index:
        raise CorruptEntry(
            last_id.index + 1,
            (
                f"it is missing or corrupt, and {mark.index} entries were acknowledged; "
                f"restore the store from a backup that has them, {_REMEDY}"
            ),
            url=url,
        )
    stored = last_pruned if mark.index == last_pruned.index else last_id
    if mark.index != stored.index:
        try:
            stored = log_id_of(find(segments, mark.index).entry)
        except Corruption as corruption:
            raise CorruptEntry(corruption.index, corruption.reason, url=url) from corruption
    if stored != mark:
        raise CorruptEntry(mark.index, "it is not the entry that was acknowledged", url=url)
