"""Validation of a `WriteBatch`, and its translation into an engine's `Change`.

Theory of operation
-------------------
`plan_batch` takes a log's state and a batch. It returns the `Change` for the engine and the state
after the commit, and it writes nothing. An invalid batch is therefore rejected before the
transaction begins, and cannot affect the batches of other groups.

The hot path is a batch that only appends, which needs no `_Draft`. It costs one check per run of
entries, that the run continues the log, and one join. The log's metadata is rewritten only if a new term
starts. Checksums are not recomputed, because the entries were just sealed or were verified on arrival.
Only the link of each run to its predecessor's checksum is compared.

Every other batch rewrites the metadata and increments its revision. The watermark stores the log's
last entry and that revision, so it detects the loss of any kind of batch.

Truncation and pruning can fall inside a segment. Truncation rewrites the shortened segment in the
same transaction. Pruning advances ``last_pruned``, which readers obey, and deletes only the
segments that lie entirely below it. A prune up to the snapshot succeeds even if the entries that it
removes are corrupt; see `mosaik.storage.framework.repair`.

The snapshot never lies beyond the end of the log. A batch that would put it there is invalid, and
a reset forgets the snapshot unless the log continues after its last entry.

A corrupt tail beyond the watermark is suspect (`GroupLog.suspect`). This replica may have acknowledged the
lost entries, so the metadata keeps the suspect range until a batch truncates or resets the log, or the log
regains its former length.

A corrupt entry may be followed by intact entries that no other replica has any more. An append or an
installed snapshot then replaces only the entries up to its own last index, and marks the next one
as faulty. The rest are kept, for a peer's repair, until one of them turns out to belong to a different
branch of the log.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from mosaik.errors import CorruptEntry, InvalidBatch
from mosaik.primitives.entry import Corruption, Entry
from mosaik.primitives.hard_state import HardState, LogId, SnapshotRef, WriteBatch
from mosaik.primitives.position import MAX_COUNT, IndexRange
from mosaik.primitives.run import Run, runs_of
from mosaik.storage.contract import LogIdentity
from mosaik.storage.engine import Change
from mosaik.storage.framework.format.metadata import log_metadata_codec
from mosaik.storage.framework.format.segments import (
    HEAD_SIZE,
    EntryLocation,
    ReadSegments,
    Segment,
    find,
    pack,
    read_valid,
    valid_prefix,
)
from mosaik.storage.framework.format.watermark import Mark
from mosaik.storage.framework.repair import overwrite_entries, uncovered_segments
from mosaik.storage.framework.state import LogState, starts_before, starts_from, term_at

STORE_ID_SIZE: Final = 16
_MAX_CHECKSUM: Final = (1 << 32) - 1


class BatchPlan(msgspec.Struct, frozen=True, gc=False):
    """The result of validating a batch: the change for the database, and the log's state after the commit.

    If the batch removes entries from the end, ``lowered_mark`` must be written to the watermark (the file
    that records how far the log was acknowledged) before the commit, so that the removal is not taken for a
    loss. It names the last entry that remains, with the metadata's current revision. Otherwise it is None.
    """

    change: Change
    new_state: LogState
    lowered_mark: Mark | None


def plan_batch(
    batch: WriteBatch[Any],
    state: LogState,
    segments: ReadSegments,
    *,
    store: bytes,
    identity: LogIdentity,
    url: str = "",
) -> BatchPlan:
    """Validate a batch and compute its effect on a log of the store with the id ``store``."""
    try:
        if plan := _plan_plain_append(batch, state, identity.group):
            return plan
        draft = _Draft(state, segments)
        if batch.hard_state is not None:
            draft.replace(batch.hard_state, emptied=batch.reset_to is not None)
        if batch.reset_to is not None:
            draft.reset(batch.reset_to)
            if batch.snapshot is not None:
                draft.keep_suspect(state)
        if batch.truncate_from is not None:
            draft.truncate(batch.truncate_from)
        if batch.entries:
            draft.append(batch.entries)
        # Before the prune, which removes the entry that the snapshot is compared with.
        if batch.snapshot is not None:
            draft.record_snapshot(batch.snapshot)
        if batch.prune_to is not None:
            draft.prune(batch.prune_to)
        if batch.reset_to is not None:
            draft.keep_later_entries(state, batch.reset_to)
    except _BatchError as error:
        raise InvalidBatch(
            f"a batch for group {identity.group[:5].hex()} does not fit its log, nothing was written: "
            f"{error}",
            url=url,
        ) from None
    except Corruption as corruption:
        raise CorruptEntry(corruption.index, corruption.reason, url=url) from corruption
    after = draft.state()
    meta = (
        None
        if draft.record_is_current
        else log_metadata_codec.encode(after.metadata(store, identity))
    )
    cut = Mark(draft.cut, state.revision) if draft.cut is not None else None
    return BatchPlan(draft.change(identity.group, meta), after, cut)


def _plan_plain_append(batch: WriteBatch[Any], state: LogState, log: bytes) -> BatchPlan | None:
    """Plan the common kind of batch: one that only appends entries of the current term to an intact log.

    Return None for any other batch.
    """
    is_intact = state.suspect is None and not state.has_corrupt_tail and not state.faulty_index
    if not is_intact or batch != WriteBatch(entries=batch.entries):
        return None
    runs = runs_of(batch.entries)
    if not runs or _validate_runs(runs, state):
        return None
    last = runs[-1]
    last_id = LogId(last.term, last.last, last.checksums[-1])
    change = Change(log=log, segments=[(each.first, each.blob) for each in pack(runs)])
    return BatchPlan(change, replace(state, last_id=last_id, last_time_ms=last.time_ms), None)


class _BatchError(Exception):
    """The reason why a batch does not fit its log."""


class _Draft:
    """A mutable copy of a log's state, to which the fields of a batch are applied one by one."""

    __slots__ = (
        "_delete_below",
        "_delete_from",
        "_drop",
        "_entries",
        "_read",
        "_segments",
        "cut",
        "faulty_index",
        "hard_state",
        "has_corrupt_tail",
        "last_id",
        "last_pruned",
        "last_time_ms",
        "record_is_current",
        "revision",
        "snapshot",
        "starts",
        "suspect",
        "suspect_term",
    )

    def __init__(self, state: LogState, segments: ReadSegments) -> None:
        self.hard_state = state.hard_state
        self.last_pruned = state.last_pruned
        self.last_id = state.last_id
        self.last_time_ms = state.last_time_ms
        self.starts = state.term_starts
        self.snapshot = state.snapshot
        self.suspect = state.suspect
        self.suspect_term = state.suspect_term
        self.has_corrupt_tail = state.has_corrupt_tail
        self.faulty_index = state.faulty_index
        self.record_is_current = True
        self.revision = state.revision
        # If entries are removed from the end, the last one that remains.
        self.cut: LogId | None = None
        self._read = segments
        self._drop = False
        self._delete_from: int | None = None
        self._delete_below: int | None = None
        self._segments: list[Segment] = []
        self._entries: Sequence[Entry[Any]] = ()

    # -- The fields of a batch, in the order of application ----------------------------------------

    def replace(self, new: HardState, *, emptied: bool) -> None:
        """Replace the persistent Raft state, such as the term and vote, and enforce Raft's safety rules."""
        old = self.hard_state
        if new == old:
            return
        if len(new.store) != STORE_ID_SIZE:
            raise _BatchError(
                "its hard state has no store id; derive it from the log's, as with "
                "msgspec.structs.replace(log.hard_state, term=...)"
            )
        if max(new.term, new.incarnation) > MAX_COUNT:
            raise _BatchError(f"term and incarnation end at {MAX_COUNT}")
        if new.store == old.store:
            _check_incarnation(old, new)
        is_new_replica = (new.store, new.incarnation) != (old.store, old.incarnation)
        if is_new_replica and not emptied and (self.last_id.index or self.suspect):
            raise _BatchError("a new incarnation begins with an empty log: reset_to is missing")
        self.hard_state = new
        self.record_is_current = False

    def reset(self, last_pruned: LogId) -> None:
        """Remove every entry and continue after ``last_pruned``."""
        in_range = 0 <= last_pruned.index <= MAX_COUNT and 0 <= last_pruned.term <= MAX_COUNT
        if not (in_range and 0 <= last_pruned.checksum <= _MAX_CHECKSUM):
            raise _BatchError(f"reset_to {last_pruned} is not a position")
        self._drop = True
        if self.snapshot is not None and self.snapshot.last_included != last_pruned:
            self.snapshot = None
        self.last_pruned = self.last_id = last_pruned
        # The mark drops to zero, not to `last_pruned`: until the commit, the log may hold another
        # entry there.
        self.cut = LogId()
        self.last_time_ms = 0
        self.starts = ()
        self.suspect = None
        self.has_corrupt_tail = False
        self.record_is_current = False

    def keep_suspect(self, before: LogState) -> None:
        """Remember which corrupt or missing entries lie beyond a snapshot that has replaced the log.

        This replica may have acknowledged those entries, so it must not forget that they existed.
        """
        old, new = before.hard_state, self.hard_state
        is_same_replica = (old.store, old.incarnation) == (new.store, new.incarnation)
        if is_same_replica and before.suspect and before.suspect.end > self.last_id.index:
            self.suspect = IndexRange(self.last_id.index + 1, before.suspect.end)

    def truncate(self, at: int) -> None:
        """Remove the entries from ``at`` on, or all of them if ``at`` is pruned already."""
        if at < 0:
            raise _BatchError(f"truncate_from {at} is not an index")
        beyond = at > self.last_id.index
        if beyond and not (self.suspect and at == self.suspect.start):
            return
        covered = self.snapshot.last_included.index if self.snapshot is not None else 0
        if max(at, self.last_pruned.index + 1) <= covered:
            raise _BatchError(
                f"truncate_from {at} removes committed entries: the snapshot ends at {covered}"
            )
        self._remove_from(at)
        self.suspect = None

    def append(self, entries: Sequence[Entry[Any]]) -> None:
        runs = runs_of(entries)
        last = runs[-1]
        last_id = LogId(last.term, last.last, last.checksums[-1])
        if self.has_corrupt_tail and not self._may_be_continued(last_id):
            self._remove_from(self.last_id.index + 1)
        starts = _validate_runs(runs, self.state())
        if self.has_corrupt_tail:
            self._segments += overwrite_entries(self._read, list(entries))
            self.faulty_index = last.last + 1
        else:
            self._segments += pack(runs)
        self._entries = entries
        self.last_id = last_id
        self.last_time_ms = last.time_ms
        if starts:
            self.starts = (*self.starts, *starts)
            self.record_is_current = False
        if self.suspect is not None:
            end = self.suspect.end
            self.suspect = IndexRange(last.last + 1, end) if last.last < end else None
            self.record_is_current = False

    def record_snapshot(self, snapshot: SnapshotRef) -> None:
        """Record a snapshot, whose last entry must be in the log or have been pruned from it."""
        if snapshot == self.snapshot:
            return
        included = snapshot.last_included
        if included.index > self.last_id.index:
            raise _BatchError(
                f"its snapshot ends at entry {included.index}, but the log ends at "
                f"{self.last_id.index}; set reset_to to install a snapshot"
            )
        if included.index >= self.last_pruned.index and not self._matches(included):
            raise _BatchError(
                f"its snapshot is of another log: entry {included.index} is not {included}"
            )
        self.snapshot = snapshot
        self.record_is_current = False

    def prune(self, up_to: int) -> None:
        """Remove the entries up to ``up_to``, or all entries if ``up_to`` is beyond the end of the log."""
        if up_to < 0:
            raise _BatchError(f"prune_to {up_to} is not an index")
        up_to = min(up_to, self.last_id.index)
        if up_to <= self.last_pruned.index:
            return
        self.record_is_current = False
        prunes_all = up_to == self.last_id.index
        if prunes_all and not self.has_corrupt_tail:
            self.last_pruned = self.last_id
            self._delete_below = self.last_id.index + 1
        else:
            # A corrupt tail must be kept, and it may share a segment with the last entry.
            term, checksum = self._prune_boundary(up_to)
            self.last_pruned = LogId(term, up_to, checksum)
        self.starts = () if prunes_all else starts_from(self.starts, up_to + 1)
        self.last_time_ms = 0 if prunes_all else self.last_time_ms
        self._segments = [segment for segment in self._segments if segment.last > up_to]

    def keep_later_entries(self, before: LogState, reset_to: LogId) -> None:
        """Keep the stored entries after a corrupt one when the batch resets the log to an earlier index.

        The reset then removes only the entries that the batch replaces. The later ones may have been
        acknowledged, and no other replica may have them.
        """
        last = self.last_id
        # A snapshot that ends among the readable entries conflicts with them, and so with all later ones.
        follows_readable = reset_to.index >= before.last_id.index
        if not (before.has_corrupt_tail and follows_readable and self._may_be_continued(last)):
            return
        written = overwrite_entries(self._read, list(self._entries)) if self._entries else []
        self._segments = [each for each in written if reset_to.index < each.first <= last.index]
        # A rest without records preserves nothing. With a corrupt head it would lengthen the suspect range.
        rest = uncovered_segments(self._read, last)
        self._segments += [each for each in rest if len(each.blob) > HEAD_SIZE]
        self._drop, self._delete_below = False, reset_to.index + 1
        self.has_corrupt_tail, self.faulty_index = True, last.index + 1

    # -- The result --------------------------------------------------------------------------------

    def state(self) -> LogState:
        return LogState(
            hard_state=self.hard_state,
            last_pruned=self.last_pruned,
            last_id=self.last_id,
            last_time_ms=self.last_time_ms,
            term_starts=self.starts,
            snapshot=self.snapshot,
            suspect=self.suspect,
            suspect_term=self.suspect_term if self.suspect is not None else 0,
            has_corrupt_tail=self.has_corrupt_tail,
            faulty_index=self.faulty_index if self.has_corrupt_tail else 0,
            revision=self.revision if self.record_is_current else self.revision + 1,
        )

    def change(self, log: bytes, meta: bytes | None) -> Change:
        return Change(
            log=log,
            drop=self._drop,
            delete_from=self._delete_from,
            delete_below=self._delete_below,
            segments=[(segment.first, segment.blob) for segment in self._segments],
            meta=meta,
        )

    # -- Helpers -----------------------------------------------------------------------------------

    def _matches(self, log_id: LogId) -> bool:
        """Return True if the log has this entry. Of a corrupt entry only the term is compared."""
        for known in (self.last_pruned, self.last_id):
            if log_id.index == known.index:
                return log_id == known
        if term_at(self.state(), log_id.index) != log_id.term:
            return False
        entries = self._entries
        if entries and log_id.index >= entries[0].index:
            return entries[log_id.index - entries[0].index].checksum == log_id.checksum
        with suppress(Corruption):
            return find(self._read, log_id.index).entry.checksum == log_id.checksum
        return True

    def _may_be_continued(self, last: LogId) -> bool:
        """Return True if the stored entries after a corrupt one may continue the new last entry."""
        if self.suspect is None or last.index >= self.suspect.end:
            return False
        try:
            following = find(self._read, last.index + 1).entry
        except Corruption:
            # The next entry is corrupt too, so it is too early to tell. But a torn write with nothing
            # intact after it is not worth a faulty mark, which keeps the log out of a recovery plan.
            return bool(self.faulty_index) or self._has_intact(last.index + 2, self.suspect.end)
        return following.previous == last.checksum

    def _has_intact(self, first: int, last: int) -> bool:
        """Return True if any entry of this range is readable. The range may end far beyond the stored log."""
        stored_end = max((valid_prefix(*each)[1] for each in self._read(last, last, 1)), default=0)
        return next(read_valid(self._read, first, min(last, stored_end)), None) is not None

    def _remove_from(self, at: int) -> None:
        """Remove everything stored from ``at`` on, including corrupt bytes."""
        if at <= self.last_pruned.index + 1:
            self._delete_from = 0
            self.last_id = self.last_pruned
            self.last_time_ms = 0
        else:
            location = find(self._read, at - 1)
            # The segment that is split is deleted, and stored again in its shortened form.
            self._delete_from = location.first
            self._segments.append(location.truncated_segment())
            entry = location.entry
            self.last_id = LogId(entry.term, entry.index, entry.checksum)
            self.last_time_ms = entry.time_ms
        if not self._drop:
            self.cut = self.last_id
        self.has_corrupt_tail = False
        self.starts = starts_before(self.starts, self.last_id.index + 1)
        self.record_is_current = False

    def _prune_boundary(self, up_to: int) -> tuple[int, int]:
        """Return the term and checksum of the last entry to prune, and note which stored data to delete."""
        entries = self._entries
        if entries and up_to >= entries[0].index:
            self._delete_below = entries[0].index
            entry = entries[up_to - entries[0].index]
            return entry.term, entry.checksum
        try:
            location: EntryLocation = find(self._read, up_to)
        except Corruption:
            if self.snapshot is None or self.snapshot.last_included.index != up_to:
                raise
            return self._prune_corrupt(self.snapshot.last_included)
        entry = location.entry
        ends_segment = location.end == len(location.blob) or any(
            segment.last == up_to for segment in self._segments
        )
        self._delete_below = up_to + 1 if ends_segment else location.first
        return entry.term, entry.checksum

    def _prune_corrupt(self, included: LogId) -> tuple[int, int]:
        """Prepare a prune up to the snapshot's last entry, ``included``, when that entry cannot be read.

        Return the entry's term and checksum, which the snapshot supplies.
        """
        self._delete_below = included.index + 1
        # A segment that this batch rewrites is stored after the deletion, and needs no second copy.
        if all(segment.first > included.index for segment in self._segments):
            self._segments[:0] = uncovered_segments(self._read, included)
        return included.term, included.checksum


def _validate_runs(runs: Sequence[Run], state: LogState) -> list[tuple[int, int]]:
    """Check that runs (groups of consecutive entries) continue the log in index, checksum, term and time.

    Return the ``(first index, term)`` of each term that begins among them.
    """
    term, index, checksum = state.last_id
    time = state.last_time_ms
    starts: list[tuple[int, int]] = []
    for run in runs:
        if run.first != index + 1:
            raise _BatchError(f"entry {run.first} cannot follow {index}")
        if run.previous != checksum:
            raise _BatchError(
                f"entry {run.first} continues an entry with checksum {run.previous:08x}; "
                f"the log's has {checksum:08x}"
            )
        if run.term < term:
            raise _BatchError(f"entry {run.first} has term {run.term}, after term {term}")
        if run.time_ms < time:
            raise _BatchError(f"entry {run.first} has the time {run.time_ms} ms, after {time} ms")
        # In an empty log the first entry always starts a term, even if `last_pruned` has the
        # same term.
        if run.term != term or not (state.term_starts or starts):
            starts.append((run.first, run.term))
        term, index, checksum, time = run.term, run.last, run.checksums[-1], run.time_ms
    if index > MAX_COUNT or term > MAX_COUNT:
        raise _BatchError(f"terms and indices end at {MAX_COUNT}")
    return starts


def _check_incarnation(old: HardState, new: HardState) -> None:
    """Check that a replica's new persistent state does not take back its cluster id, term or vote.

    Only a new incarnation may do that. The incarnation counts how often the replica has erased its log on
    purpose, and it must never decrease.
    """
    if new.incarnation < old.incarnation:
        raise _BatchError(f"the incarnation goes back from {old.incarnation} to {new.incarnation}")
    if new.incarnation > old.incarnation:
        return
    if old.cluster_id and new.cluster_id != old.cluster_id:
        raise _BatchError(
            f"incarnation {old.incarnation} is bound to cluster {old.cluster_id[:5].hex()} already"
        )
    if new.cluster_id != old.cluster_id:
        # The incarnation joins its first cluster. Terms are comparable only within a cluster.
        return
    if new.term < old.term:
        raise _BatchError(f"the term goes back from {old.term} to {new.term}")
    if new.term == old.term and old.voted_for not in (None, new.voted_for):
        raise _BatchError(
            f"a second vote in term {old.term}: {new.voted_for} after {old.voted_for}"
        )
