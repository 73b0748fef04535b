"""What is known of a log without reading it: kept in memory, rebuilt at opening without a scan."""

from __future__ import annotations

from bisect import bisect_right
from typing import Final

import msgspec

from mosaik.primitives.hard_state import HardState, LogId, SnapshotRef
from mosaik.primitives.position import IndexRange
from mosaik.storage.contract import LogIdentity
from mosaik.storage.store.format.metadata import LogRecord
from mosaik.storage.store.format.watermark import Mark

__all__ = ["LogSlot", "LogState", "TermStarts", "starts_before", "starts_from", "term_at"]

TermStarts = tuple[tuple[int, int], ...]
_MAX: Final = 1 << 63


class LogState(msgspec.Struct, frozen=True, kw_only=True):
    """A log between two batches.

    Attributes:
        hard_state, anchor, tail, term_starts, snapshot: see `GroupLog`.
        last_time_ms: when the last entry was sealed, in its leader's milliseconds; 0 when unknown.
        suspect: the range that is damaged beyond the watermark.
        suspect_term: no entry of it was of a higher term; 0 without one.
        damaged: the rows still hold damaged bytes beyond ``tail``; the next batch removes them.
        revision: how often the log's record was written.
        faulty_index: an entry that was acknowledged and is damaged, as long as its row is there; 0 without one.
    """

    hard_state: HardState
    last_pruned: LogId = LogId()
    last_id: LogId = LogId()
    last_time_ms: int = 0
    term_starts: TermStarts = ()
    snapshot: SnapshotRef | None = None
    suspect: IndexRange | None = None
    suspect_term: int = 0
    damaged: bool = False
    revision: int = 0
    faulty_index: int = 0

    @property
    def mark(self) -> Mark:
        """What the watermark is to say once this is acknowledged."""
        return Mark(self.last_id, self.revision)

    def record(self, store: bytes, identity: LogIdentity) -> LogRecord:
        """What of this is stored; the tail is found in the last row."""
        return LogRecord(
            store=store,
            identity=identity,
            hard_state=self.hard_state,
            last_pruned=self.last_pruned,
            term_starts=self.term_starts,
            snapshot=self.snapshot,
            suspect=self.suspect.end if self.suspect else 0,
            suspect_term=self.suspect_term if self.suspect else 0,
            revision=self.revision,
            faulty_index=self.faulty_index,
        )


class LogSlot:
    """A log's place in an environment; what every `EngineLog` of it shares.

    Attributes:
        identity: whose log it is.
        state: as of the last commit.
        deleted: the log was forgotten; its handles are of no more use.
        read_only: for looking only; it takes no batch.
        released: the group that opened the log last has stopped.
    """

    __slots__ = ("identity", "deleted", "read_only", "released", "state")

    def __init__(self, identity: LogIdentity, state: LogState, *, read_only: bool = False) -> None:
        self.identity = identity
        self.state = state
        self.deleted = False
        self.released = False
        self.read_only = read_only


def term_at(state: LogState, index: int) -> int | None:
    """The term of an entry, of the anchor, or of index 0; None for any other index."""
    if index == 0:
        return 0
    if index == state.last_pruned.index:
        return state.last_pruned.term
    if not state.last_pruned.index < index <= state.last_id.index:
        return None
    position = bisect_right(state.term_starts, (index, _MAX)) - 1
    return state.term_starts[position][1]


def starts_before(starts: TermStarts, index: int) -> TermStarts:
    """The term starts of the entries below ``index``."""
    return starts[: bisect_right(starts, (index, -1))]


def starts_from(starts: TermStarts, index: int) -> TermStarts:
    """The term starts of the entries from ``index`` on, where there is at least one."""
    position = bisect_right(starts, (index, _MAX)) - 1
    return ((index, starts[position][1]), *starts[position + 1 :])
