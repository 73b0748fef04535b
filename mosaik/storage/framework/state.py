"""The state of a log that is kept in memory. Opening a log rebuilds it without a scan."""

from bisect import bisect_right
from typing import Any, Final

import msgspec

from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import HardState, LogId, SnapshotRef
from mosaik.primitives.position import IndexRange
from mosaik.storage.contract import LogIdentity
from mosaik.storage.framework.format.metadata import LogMetadata
from mosaik.storage.framework.format.watermark import Mark

TermStarts = tuple[tuple[int, int], ...]
_MAX: Final = 1 << 63


class LogState(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a log between two batches.

    Attributes:
        last_time_ms: The timestamp of the last entry on its leader's clock, or 0 if it is unknown.
        has_corrupt_tail: Corrupt bytes are still stored after ``last_id``. The next append removes or
            overwrites them.
        revision: The number of times that the log's metadata has been written.
        faulty_index: The index of a corrupt acknowledged entry that is still stored, or 0.
    """

    hard_state: HardState
    last_pruned: LogId = LogId()
    last_id: LogId = LogId()
    last_time_ms: int = 0
    term_starts: TermStarts = ()
    snapshot: SnapshotRef | None = None
    suspect: IndexRange | None = None
    suspect_term: int = 0
    has_corrupt_tail: bool = False
    revision: int = 0
    faulty_index: int = 0

    @property
    def mark(self) -> Mark:
        """The last entry and the metadata's revision, which are recorded once this state is acknowledged.

        They are kept in a separate file, the watermark, so that a later loss of data is detected.
        """
        return Mark(self.last_id, self.revision)

    @property
    def end(self) -> int:
        """The log's last index, counting corrupt or missing entries at its end that may be acknowledged."""
        return self.suspect.end if self.suspect is not None else self.last_id.index

    @property
    def ends_before_snapshot(self) -> bool:
        """True if corruption has cut the log off before the last entry of its snapshot."""
        return self.snapshot is not None and self.last_id.index < self.snapshot.last_included.index

    def metadata(self, store: bytes, identity: LogIdentity) -> LogMetadata:
        """Return the metadata to store. It omits ``last_id``, which is read from the stored entries."""
        return LogMetadata(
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
    """The mutable state of an open log, shared by all of its `GroupLog` handles.

    It is ``read_only`` while it is only inspected, and ``released`` once its last group has stopped.
    """

    __slots__ = ("deleted", "identity", "read_only", "released", "state")

    def __init__(self, identity: LogIdentity, state: LogState, *, read_only: bool = False) -> None:
        self.identity = identity
        self.state = state
        self.deleted = False
        self.released = False
        self.read_only = read_only


def term_at(state: LogState, index: int) -> int | None:
    """Return the term of an entry, of the last pruned entry or of index 0, and otherwise None."""
    if index == 0:
        return 0
    if index == state.last_pruned.index:
        return state.last_pruned.term
    if not state.last_pruned.index < index <= state.last_id.index:
        return None
    position = bisect_right(state.term_starts, (index, _MAX)) - 1
    return state.term_starts[position][1]


def starts_before(starts: TermStarts, index: int) -> TermStarts:
    """Return those of a log's ``(first index, term)`` pairs whose term begins below ``index``."""
    return starts[: bisect_right(starts, (index, -1))]


def starts_from(starts: TermStarts, index: int) -> TermStarts:
    """Return a log's ``(first index, term)`` pairs as they are if the log begins at ``index``.

    The log must have an entry at ``index``.
    """
    position = bisect_right(starts, (index, _MAX)) - 1
    return ((index, starts[position][1]), *starts[position + 1 :])


def log_id_of(entry: Entry[Any]) -> LogId:
    """Return the term, index and checksum of an entry."""
    return LogId(entry.term, entry.index, entry.checksum)
