"""What a log looks like when it is opened: its last row is read, and the watermark's. Nothing is scanned.

The engine has recovered by its own lights by now. What is checked here is what it may not tell: that
the log reaches as far as was acknowledged, holds there what was acknowledged, and that its record is no
older one. Up to the watermark anything else is `CorruptEntry`. Beyond it a write that was under way when
the power failed and rot look alike, so a damaged end is *suspect*: kept, not served, and reported. Damage
further down is found when it is read.
"""

from __future__ import annotations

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
from mosaik.storage.store.format.metadata import LogRecord, log_record
from mosaik.storage.store.format.segments import ReadSegments, find, read, read_valid, valid_prefix
from mosaik.storage.store.format.watermark import Mark, Watermark
from mosaik.storage.store.state import LogState, TermStarts, starts_before

__all__ = [
    "is_readable_after_fault",
    "describe_stale_record",
    "is_corrupt",
    "is_complete",
    "has_other_voters",
    "last_stored_index",
    "recover",
    "rebuild_term_starts",
    "state_from_record",
]

_CURE: Final = (
    "or, if the group goes on without this node, let it join anew with `mosaik log reset`. If it does not, "
    "give nothing up: `mosaik recover plan` finds what is left"
)


class _End(NamedTuple):
    """Where the good part of a log ends, and the greatest index that the engine may have held."""

    last: Entry[Any] | None
    reach: int


def is_complete(engine: Engine, watermark: Watermark | None, *, url: str) -> bool:
    """Whether all is there that is known to have been acknowledged, as far as `recover` can tell."""
    if watermark is None:
        return True
    try:
        for log in watermark.logs:
            record = log_record.decode(engine.meta(log) or b"", url=url)
            if record.faulty_index:
                return False
            rows = partial(engine.segments, log)
            recover(record, rows, engine.last_segment(log), watermark.mark(log), url=url)
    except CorruptEntry:
        return False
    return True


def recover(
    record: LogRecord,
    rows: ReadSegments,
    last_segment: tuple[int, bytes] | None,
    mark: Mark,
    *,
    url: str,
) -> LogState:
    """The state of a log from its record, its end and the watermark.

    Raises:
        CorruptEntry: an acknowledged entry is missing or is not what was acknowledged, or the record is older
            than the acknowledged one.
    """
    anchor = record.last_pruned
    end = _end(rows, last_segment, anchor)
    if record.faulty_index:
        end = _before(rows, record.faulty_index, anchor, max(end.reach, mark.last_id.index))
    while end.last and end.last.index <= record.suspect and not _knows(record, end.last):
        # A damaged end can be read again, and a batch since then has made the record forget its terms.
        end = _before(rows, end.last.index, anchor, end.reach)
    tail = _anchor_of(end.last) if end.last else anchor
    # A term that the record knows has an entry with which it began.
    reach = max(end.reach, record.suspect, record.term_starts[-1][0] if record.term_starts else 0)
    if not record.faulty_index:
        _check_end(mark.last_id, tail, anchor, rows, url)
    if reason := describe_stale_record(record, mark):
        raise CorruptEntry(0, reason, url=url)
    if end.last and not _knows(record, end.last):
        raise CorruptEntry(tail.index, "the log's record knows no such term there", url=url)
    return LogState(
        hard_state=record.hard_state,
        last_pruned=anchor,
        last_id=tail,
        last_time_ms=end.last.time_ms if end.last else 0,
        term_starts=starts_before(record.term_starts, tail.index + 1),
        snapshot=record.snapshot,
        suspect=IndexRange(tail.index + 1, reach) if reach > tail.index else None,
        suspect_term=max(tail.term, record.suspect_term, _last_term(record)),
        damaged=max(end.reach, _last_start(record)) > tail.index,
        revision=record.revision,
        faulty_index=record.faulty_index,
    )


def state_from_record(record: LogRecord) -> LogState:
    """What a log's record alone says, when its end cannot be read: no entry counts as good."""
    return LogState(
        hard_state=record.hard_state,
        last_pruned=record.last_pruned,
        last_id=record.last_pruned,
        snapshot=record.snapshot,
        revision=record.revision,
    )


def describe_stale_record(record: LogRecord, mark: Mark) -> str:
    """What a log's record lacks although it was acknowledged; empty when it lacks nothing."""
    if record.revision >= mark.revision:
        return ""
    return (
        f"a log lacks the last vote, truncation or other change that was acknowledged: its record is number "
        f"{record.revision}, and number {mark.revision} was acknowledged; restore the store from a backup "
        f"that has it, {_CURE}"
    )


def _knows(record: LogRecord, entry: Entry[Any]) -> bool:
    """Whether the record says that there is an entry of this term there."""
    starts = starts_before(record.term_starts, entry.index + 1)
    return bool(starts) and starts[-1][1] == entry.term


def _last_start(record: LogRecord) -> int:
    return record.term_starts[-1][0] if record.term_starts else 0


def _last_term(record: LogRecord) -> int:
    """The term of the last entry that was acknowledged: the first of each term is written with the record."""
    return record.term_starts[-1][1] if record.term_starts else record.last_pruned.term


def _anchor_of(entry: Entry[Any]) -> LogId:
    return LogId(entry.term, entry.index, entry.checksum)


def _end(rows: ReadSegments, last_segment: tuple[int, bytes] | None, anchor: LogId) -> _End:
    """Goes back from the last row to the first that has a good entry; nearly always that is the last."""
    row, reach = last_segment, 0
    while row is not None:
        first, blob = row
        good, held = valid_prefix(first, blob, anchor.index)
        reach = max(reach, held)
        if good is not None and good.index > anchor.index:
            return _End(good, reach)
        before = max(first - 1, 0)
        if before <= anchor.index:
            break
        row = next((r for r in rows(before, before, 1)[:1] if r[0] < first), None)
    return _End(None, reach)


def _before(rows: ReadSegments, faulty_index: int, anchor: LogId, reach: int) -> _End:
    """The last good entry before one that is not trusted."""
    index = faulty_index - 1
    while index > anchor.index:
        try:
            return _End(find(rows, index).entry, reach)
        except Corruption as damage:
            index = min(index, damage.index) - 1
    return _End(None, reach)


def last_stored_index(record: LogRecord, last_segment: tuple[int, bytes] | None) -> int:
    """The last entry that lies in a log's rows, readable or not."""
    return (
        valid_prefix(*last_segment, record.last_pruned.index)[1] if last_segment is not None else 0
    )


def rebuild_term_starts(record: LogRecord, rows: ReadSegments, reach: int) -> TermStarts:
    """The term starts of a log, with those behind an entry that is not trusted, as far as entries can be read
    there: whatever was written since has made the record forget these."""
    starts = starts_before(record.term_starts, record.faulty_index)
    with suppress(CorruptEntry):  # the engine cannot go on
        for entry in read_valid(rows, record.faulty_index, reach):
            if not starts or entry.term > starts[-1][1]:
                starts = (*starts, (entry.index, entry.term))
    return starts


def is_readable_after_fault(record: LogRecord, rows: ReadSegments, reach: int) -> bool:
    """Whether what lies behind an entry that is not trusted can all be read, and continues what is before."""
    anchor = record.last_pruned
    first = max(record.faulty_index - 1, anchor.index + 1)
    try:
        return all(
            entry.index > anchor.index + 1 or entry.previous == anchor.checksum
            for entry in read(rows, first, reach, sys.maxsize, None)
        )
    except (Corruption, CorruptEntry):
        return False


def is_corrupt(rows: ReadSegments, index: int) -> bool:
    """Whether an entry is missing or is not what was sealed. One that is merely another than was acknowledged
    is not: the engine has lost more than that then."""
    try:
        find(rows, index)
    except Corruption:
        return True
    return False


def has_other_voters(record: LogRecord, rows: ReadSegments) -> bool:
    """Whether anybody else certainly votes, by the newest configuration that can be read. Only a leader
    supplies what is damaged here, and an only voter would wait for one for ever, or cut it."""
    hard = record.hard_state
    me = Replica(record.identity.peer, hard.store, hard.incarnation)
    for unread, index in enumerate(reversed(hard.configs)):
        with suppress(Corruption, CodecError):
            configuration = configuration_codec.decode(find(rows, index).entry.payload)
            if unread and configuration.find(me) is None:
                return False  # a history that was founded anew left out all others at once
            # Voters change one at a time, so each that cannot be read may have removed one of these.
            return len([voter for voter in configuration.voters if voter != me]) > unread
    return False


def _check_end(mark: LogId, tail: LogId, anchor: LogId, rows: ReadSegments, url: str) -> None:
    if mark.index < anchor.index or not mark.index:
        return
    if tail.index < mark.index:
        raise CorruptEntry(
            tail.index + 1,
            f"it is missing or damaged, and {mark.index} entries were acknowledged; restore the "
            f"store from a backup that has them, {_CURE}",
            url=url,
        )
    held = anchor if mark.index == anchor.index else tail
    if mark.index != held.index:
        try:
            held = _anchor_of(find(rows, mark.index).entry)
        except Corruption as damage:
            raise CorruptEntry(damage.index, damage.reason, url=url) from damage
    if held != mark:
        raise CorruptEntry(mark.index, "it is not the entry that was acknowledged", url=url)
