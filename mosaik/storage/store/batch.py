"""From a batch to an engine's change: everything about a write that can be decided before it begins.

Theory of operation
-------------------
`plan` takes a log's state and a batch and gives a `Change` for the engine and the state that holds once
it is committed. It only reads. Whatever is wrong with a batch is therefore found while nothing has been
written, and a group's bad batch cannot disturb another's (rule 2).

The batch that matters is the one that only appends: one pass over its entries that checks that they
continue the log, one join, and no record unless a term begins. Checksums are not computed again, since
the entries were verified when they arrived or have just been sealed; that each names its
predecessor's checksum is compared.

Every other batch writes the record, and raises its revision. By the end of the log and by that number
the watermark tells a log that lost the last batch from one that did not (rule 5).

Truncation and pruning happen inside rows. Truncation puts the shortened row anew in the same
transaction. Pruning moves the anchor, which is what readers go by, and removes the rows that lie
wholly below it.

A damaged tail beyond the watermark is *suspect* (rule 5). The first batch that appends removes the damaged
bytes, but forgets the suspicion only when the batch truncates or resets, or once the log is as long again:
until then the record carries it, since this replica may have acknowledged what is gone.

Behind an entry that is *distrusted* good ones may lie, and perhaps no other replica has them any more. So
entries are written over those in whose place they come, and the rest stay, until one turns out to be of
another branch.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from mosaik.errors import CorruptEntry, InvalidBatch
from mosaik.primitives.entry import Corruption, Entry
from mosaik.primitives.hard_state import HardState, LogId, WriteBatch
from mosaik.primitives.position import MAX_COUNT, IndexRange
from mosaik.storage.contract import LogIdentity
from mosaik.storage.engine import Change
from mosaik.storage.store.format.metadata import log_record
from mosaik.storage.store.format.segments import Found, ReadSegments, Segment, find, pack
from mosaik.storage.store.format.watermark import Mark
from mosaik.storage.store.repair import overwrite_entries
from mosaik.storage.store.state import LogState, starts_before, starts_from

__all__ = ["STORE_ID_SIZE", "BatchPlan", "plan_batch"]

STORE_ID_SIZE: Final = 16
_MAX_CHECKSUM: Final = (1 << 32) - 1


class BatchPlan(NamedTuple):
    """A batch that fits.

    Attributes:
        change: what the engine is to do.
        after: the state once that is committed.
        cut: what remains of the old log after entries were removed from its end, with the revision that its
            record has until this is committed; None when none were.
    """

    change: Change
    new_state: LogState
    lowered_mark: Mark | None


def plan_batch(
    batch: WriteBatch[Any],
    state: LogState,
    rows: ReadSegments,
    *,
    store: bytes,
    identity: LogIdentity,
    url: str = "",
) -> BatchPlan:
    """Checks a batch and says what it does.

    Raises:
        InvalidBatch: it does not fit the log.
        CorruptEntry: an entry that must be read to cut the log there is damaged.
    """
    try:
        draft = _Draft(state, rows)
        if batch.hard_state is not None:
            draft.replace(batch.hard_state, emptied=batch.reset_to is not None)
        if batch.reset_to is not None:
            draft.reset(batch.reset_to)
        if batch.truncate_from is not None:
            draft.truncate(batch.truncate_from)
        if batch.entries:
            draft.append(batch.entries)
        if batch.prune_to is not None:
            draft.prune(batch.prune_to)
        if batch.snapshot is not None and batch.snapshot != state.snapshot:
            draft.snapshot = batch.snapshot
            draft.record_is_current = False
    except _BatchError as misfit:
        raise InvalidBatch(
            f"a batch for group {identity.group[:5].hex()} does not fit its log, nothing was written: "
            f"{misfit}",
            url=url,
        ) from None
    except Corruption as damage:
        raise CorruptEntry(damage.index, damage.reason, url=url) from damage
    after = draft.state()
    meta = None if draft.record_is_current else log_record.encode(after.record(store, identity))
    cut = Mark(draft.cut, state.revision) if draft.cut is not None else None
    return BatchPlan(draft.change(identity.group, meta), after, cut)


class _BatchError(Exception):
    """Why a batch does not fit."""


class _Draft:
    """A log as it will be, part by part of the batch."""

    __slots__ = (
        "_below",
        "_drop",
        "_entries",
        "_from",
        "_read",
        "_rows",
        "last_pruned",
        "cut",
        "damaged",
        "faulty_index",
        "hard_state",
        "record_is_current",
        "revision",
        "snapshot",
        "starts",
        "suspect",
        "suspect_term",
        "last_id",
        "time",
    )

    def __init__(self, state: LogState, rows: ReadSegments) -> None:
        self.hard_state = state.hard_state
        self.last_pruned = state.last_pruned
        self.last_id = state.last_id
        self.time = state.last_time_ms
        self.starts = state.term_starts
        self.snapshot = state.snapshot
        self.suspect = state.suspect
        self.suspect_term = state.suspect_term
        self.damaged = state.damaged
        self.faulty_index = state.faulty_index
        self.record_is_current = True
        self.revision = state.revision
        self.cut: LogId | None = None
        self._read = rows
        self._drop = False
        self._from: int | None = None
        self._below: int | None = None
        self._rows: list[Segment] = []
        self._entries: Sequence[Entry[Any]] = ()

    # -- the parts, in the order of a batch ---------------------------------------------------------

    def replace(self, new: HardState, *, emptied: bool) -> None:
        """The hard state, by the rules that a replica must never break."""
        old = self.hard_state
        if new == old:
            return
        if len(new.store) != STORE_ID_SIZE:
            raise _BatchError(
                "its hard state has no store id; derive it from the log's, as with "
                "msgspec.structs.replace(log.hard_state, term=...)"
            )
        if max(new.term, new.incarnation) > MAX_COUNT:
            raise _BatchError(f"term and life end at {MAX_COUNT}")
        if new.store == old.store:
            _check_incarnation(old, new)
        reborn = (new.store, new.incarnation) != (old.store, old.incarnation)
        if reborn and not emptied and (self.last_id.index or self.suspect):
            raise _BatchError("a new life begins with an empty log: reset_to is missing")
        self.hard_state = new
        self.record_is_current = False

    def reset(self, anchor: LogId) -> None:
        """Forgets every entry."""
        counts = 0 <= anchor.index <= MAX_COUNT and 0 <= anchor.term <= MAX_COUNT
        if not (counts and 0 <= anchor.checksum <= _MAX_CHECKSUM):
            raise _BatchError(f"reset_to {anchor} is not a position")
        self._drop = True
        self.last_pruned = self.last_id = anchor
        # Not `anchor`: until the transaction is done the log holds another entry at its index.
        self.cut = LogId()
        self.time = 0
        self.starts = ()
        self.suspect = None
        self.damaged = False
        self.record_is_current = False

    def truncate(self, at: int) -> None:
        """Removes the entries from ``at`` on; at or below the anchor, all there are."""
        if at < 0:
            raise _BatchError(f"truncate_from {at} is not an index")
        beyond = at > self.last_id.index
        if beyond and not (self.suspect and at == self.suspect.start):
            return
        self._cut_rows(at)
        self.suspect = None

    def append(self, entries: Sequence[Entry[Any]]) -> None:
        """Adds entries that continue the log."""
        if self.damaged and not self._is_continued(entries[-1]):
            self._cut_rows(self.last_id.index + 1)
        sealed, starts = self._validate_entries(entries)
        last = entries[-1]
        if self.damaged:
            self._rows.extend(overwrite_entries(self._read, entries))
            self.faulty_index = last.index + 1
        else:
            self._rows.extend(pack(entries, sealed))
        self._entries = entries
        if max(last.index, last.term) > MAX_COUNT:
            raise _BatchError(f"terms and indices end at {MAX_COUNT}")
        self.last_id = LogId(last.term, last.index, last.checksum)
        self.time = last.time_ms
        if starts:
            self.starts = (*self.starts, *starts)
            self.record_is_current = False
        if self.suspect is not None:
            end = self.suspect.end
            self.suspect = IndexRange(last.index + 1, end) if last.index < end else None
            self.record_is_current = False

    def prune(self, up_to: int) -> None:
        """Removes the entries up to ``up_to``; beyond the end, all there are."""
        if up_to < 0:
            raise _BatchError(f"prune_to {up_to} is not an index")
        up_to = min(up_to, self.last_id.index)
        if up_to <= self.last_pruned.index:
            return
        self.record_is_current = False
        whole = up_to == self.last_id.index
        if whole and not self.damaged:
            self.last_pruned = self.last_id
            self._below = self.last_id.index + 1
        else:
            # What is damaged behind the end stays as it is, and may share a row with the last entry.
            term, checksum = self._boundary(up_to)
            self.last_pruned = LogId(term, up_to, checksum)
        self.starts = () if whole else starts_from(self.starts, up_to + 1)
        self.time = 0 if whole else self.time
        self._rows = [row for row in self._rows if row.last > up_to]

    # -- the outcome --------------------------------------------------------------------------------

    def state(self) -> LogState:
        return LogState(
            hard_state=self.hard_state,
            last_pruned=self.last_pruned,
            last_id=self.last_id,
            last_time_ms=self.time,
            term_starts=self.starts,
            snapshot=self.snapshot,
            suspect=self.suspect,
            suspect_term=self.suspect_term if self.suspect is not None else 0,
            damaged=self.damaged,
            faulty_index=self.faulty_index if self.damaged else 0,
            revision=self.revision if self.record_is_current else self.revision + 1,
        )

    def change(self, log: bytes, meta: bytes | None) -> Change:
        return Change(
            log=log,
            drop=self._drop,
            delete_from=self._from,
            delete_below=self._below,
            segments=[(row.first, row.blob) for row in self._rows],
            meta=meta,
        )

    # -- how ----------------------------------------------------------------------------------------

    def _is_continued(self, last: Entry[Any]) -> bool:
        """Whether entries that were distrusted may go on behind one that is appended."""
        if not self.faulty_index or self.suspect is None or last.index >= self.suspect.end:
            return False
        try:
            behind = find(self._read, last.index + 1).entry
        except Corruption:
            return True  # nobody can tell yet
        return behind.previous == last.checksum

    def _cut_rows(self, at: int) -> None:
        """Removes rows and the end of a row, damaged bytes included."""
        if at <= self.last_pruned.index + 1:
            self._from = 0
            self.last_id = self.last_pruned
            self.time = 0
        else:
            found = find(self._read, at - 1)
            # The row that is cut is deleted and put anew, so that no engine need order the two.
            self._from = found.first
            self._rows.append(found.row())
            entry = found.entry
            self.last_id = LogId(entry.term, entry.index, entry.checksum)
            self.time = entry.time_ms
        if not self._drop:
            self.cut = self.last_id
        self.damaged = False
        self.starts = starts_before(self.starts, self.last_id.index + 1)
        self.record_is_current = False

    def _validate_entries(
        self, entries: Sequence[Entry[Any]]
    ) -> tuple[list[bytes], list[tuple[int, int]]]:
        """Checks that the entries continue the log; gives their bytes and the terms that start.

        Column by column: in a large batch that costs a third of what a loop over the entries would,
        and the loop is left for the batch that does not fit.
        """
        last = self.last_id
        after = last.index + 1
        indices = [entry.index for entry in entries]
        checksums = [entry.checksum for entry in entries]
        previous = [entry.previous for entry in entries]
        terms = [entry.term for entry in entries]
        times = [entry.time_ms for entry in entries]
        if (
            indices != list(range(after, after + len(indices)))
            or previous != [last.checksum, *checksums[:-1]]
            or _falls(last.term, terms)
            or _falls(self.time, times)
        ):
            raise _BatchError(_why(entries, last, self.time))
        # An empty log has no entry whose term could run on, even if the anchor has the same.
        term = last.term if self.starts else None
        starts: list[tuple[int, int]] = []
        if terms[0] != term or terms[-1] != term:
            for index, entry_term in zip(indices, terms, strict=True):
                if entry_term != term:
                    term = entry_term
                    starts.append((index, term))
        return [entry.sealed for entry in entries], starts

    def _boundary(self, up_to: int) -> tuple[int, int]:
        """Term and checksum of the last pruned entry; also says which rows lie wholly below."""
        entries = self._entries
        if entries and up_to >= entries[0].index:
            self._below = entries[0].index
            entry = entries[up_to - entries[0].index]
            return entry.term, entry.checksum
        found: Found = find(self._read, up_to)
        entry = found.entry
        wholly = found.end == len(found.blob) or any(row.last == up_to for row in self._rows)
        self._below = up_to + 1 if wholly else found.first
        return entry.term, entry.checksum


def _check_incarnation(old: HardState, new: HardState) -> None:
    """One store: its life never goes back, and what a life has said it does not take back."""
    if new.incarnation < old.incarnation:
        raise _BatchError(f"life goes back from {old.incarnation} to {new.incarnation}")
    if new.incarnation > old.incarnation:
        return
    if old.cluster_id and new.cluster_id != old.cluster_id:
        raise _BatchError(
            f"life {old.incarnation} is bound to history {old.cluster_id[:5].hex()} already"
        )
    if new.cluster_id != old.cluster_id:
        return  # binding a pristine life; terms are counted within a history
    if new.term < old.term:
        raise _BatchError(f"the term goes back from {old.term} to {new.term}")
    if new.term == old.term and old.voted_for not in (None, new.voted_for):
        raise _BatchError(
            f"a second vote in term {old.term}: {new.voted_for} after {old.voted_for}"
        )


def _falls(before: int, column: list[int]) -> bool:
    """Whether a column goes back anywhere; sorting what is in order costs one pass."""
    return column[0] < before or sorted(column) != column


def _why(entries: Sequence[Entry[Any]], tail: LogId, time: int) -> str:
    """What is wrong with the first entry that does not continue the log."""
    term, index, checksum = tail
    for entry in entries:
        index += 1
        if entry.index != index:
            return f"entry {entry.index} cannot follow {index - 1}"
        if entry.previous != checksum:
            return (
                f"entry {index} continues an entry with checksum {entry.previous:08x}; "
                f"the log's has {checksum:08x}"
            )
        if entry.term < term:
            return f"entry {index} has term {entry.term}, after term {term}"
        if entry.time_ms < time:
            return f"entry {index} is of {entry.time_ms} ms, after {time} ms"
        term, time, checksum = entry.term, entry.time_ms, entry.checksum
    return "it does not continue the log"
