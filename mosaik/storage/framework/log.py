"""`GroupLog`: the handle through which one log of a store is read and written."""

import sys
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Any, Protocol

from mosaik.errors import CorruptEntry
from mosaik.primitives.entry import Corruption, Entry
from mosaik.primitives.hard_state import HardState, LogId, SnapshotRef, WriteBatch
from mosaik.primitives.position import Cursor, IndexRange
from mosaik.primitives.run import Entries
from mosaik.storage.contract import Description, LogIdentity
from mosaik.storage.framework.format import segments
from mosaik.storage.framework.state import LogSlot, term_at


class LogHost(Protocol):
    """The part of `EngineStore` that a log and its users need.

    This is a protocol because the module of `EngineStore` imports this module.
    """

    @property
    def url(self) -> str: ...
    @property
    def remote(self) -> object | None: ...
    @property
    def poisoned(self) -> BaseException | None: ...
    def describe(self) -> Description: ...
    def commit(self, batches: Sequence[tuple[GroupLog[Any], WriteBatch[Any]]]) -> None: ...
    def reading(self, slot: LogSlot) -> AbstractContextManager[segments.ReadSegments]: ...
    def delete_log(self, slot: LogSlot) -> None: ...


class GroupLog[C]:
    """The Raft log of one group on one node, with the node's term and vote. `Store.log` returns it.

    Methods that read entries raise `CorruptEntry` if an acknowledged entry differs from what was
    written, `StoragePoisoned` after a failed write, and `StorageClosed` after the store is closed.
    """

    def __init__(self, store: LogHost, slot: LogSlot, decode: Callable[[bytes], C] | None) -> None:
        self.store = store
        self.slot = slot
        self._decode = decode

    @property
    def identity(self) -> LogIdentity:
        """The group and node that this log belongs to."""
        return self.slot.identity

    @property
    def hard_state(self) -> HardState:
        """The persistent Raft state, such as the term and vote, that was written last.

        Its ``store`` id is set when the log is created.
        """
        return self.slot.state.hard_state

    @property
    def last_pruned(self) -> LogId:
        """The id of the entry before the log's first, as pruning or `reset_to` set it. All zero at first."""
        return self.slot.state.last_pruned

    @property
    def last_id(self) -> LogId:
        """The term, index and checksum of the last entry, or `last_pruned` if the log is empty."""
        return self.slot.state.last_id

    @property
    def term_starts(self) -> Sequence[tuple[int, int]]:
        """The ``(first index, term)`` of each term that has entries in the log, in ascending order.

        The store maintains this list. It must not scan the log to build it.
        """
        return self.slot.state.term_starts

    @property
    def snapshot(self) -> SnapshotRef | None:
        """The most recently recorded snapshot, or None. It never ends after `last_id`.

        `reset_to` clears it, unless the log is reset to the snapshot's last entry.
        """
        return self.slot.state.snapshot

    @property
    def suspect(self) -> IndexRange | None:
        """The corrupt or missing entries after `last_id` that may have been acknowledged, or None.

        For the most recent entries, a write torn by a crash looks the same as later corruption (Alagappan et
        al., "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018). The store therefore neither
        returns these entries nor forgets that they existed.

        The range includes both ends. It shrinks as entries are appended, and is cleared by a batch with
        ``truncate_from`` or ``reset_to`` that covers it. A reset that also records a snapshot keeps the part
        after that snapshot, unless it starts a new replica. Intact entries within the range stay on disk, so
        that a peer can repair its log from them.
        """
        return self.slot.state.suspect

    @property
    def suspect_term(self) -> int:
        """The highest term that an acknowledged entry in the log's corrupt tail (`suspect`) can have.

        It is 0 if the log has no such tail.
        """
        state = self.slot.state
        return state.suspect_term if state.suspect is not None else 0

    def available(self) -> IndexRange:
        """Return the readable range: the indices after ``start``, up to and including ``end``.

        ``start`` is the last pruned index, and ``end`` is the last index.
        """
        state = self.slot.state
        return IndexRange(state.last_pruned.index, state.last_id.index)

    def last(self) -> Cursor:
        """Return the term and index of `last_id`, which are (0, 0) if the log never had an entry."""
        return self.slot.state.last_id.cursor

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at ``index``.

        Returns:
            The term of an available entry or of `last_pruned`, 0 for index 0, and otherwise None.
        """
        return term_at(self.slot.state, index)

    def get(self, index: int) -> Entry[C] | None:
        """Return the entry at ``index``, or None if it is not available."""
        return next(iter(self.get_range(index, index)), None)

    def get_range(self, first: int, last: int, *, limit: int | None = None) -> Sequence[Entry[C]]:
        """Return the available entries from ``first`` to ``last``, in ascending order.

        The result is a read-only sequence, which may build each `Entry` when it is accessed.

        Args:
            first: The first index, included.
            last: The last index, included.
            limit: Stop after this many bytes of encoded entries have been collected. At least one entry is
                returned if the range has any.
        """
        with self.store.reading(self.slot) as read:
            state = self.slot.state
            first = max(first, state.last_pruned.index + 1)
            last = min(last, state.last_id.index)
            runs = segments.read_runs(read, first, last, sys.maxsize if limit is None else limit)
            try:
                return Entries(list(runs), self._decode)
            except Corruption as corruption:
                raise CorruptEntry(
                    corruption.index, corruption.reason, url=self.store.url
                ) from corruption

    def write(self, batch: WriteBatch[C]) -> None:
        """Commit one batch atomically. It is durable and readable when this returns.

        Raises:
            InvalidBatch: The batch does not fit the log. Nothing was written.
            CorruptEntry: The entry at a truncation or pruning boundary is corrupt. Nothing was
                written. A prune up to the snapshot's last entry does not need that entry.
            StorageFull: There is no space. Nothing was written, and the batch may be retried. A
                batch with only ``prune_to`` and ``snapshot`` is the exception: a full store
                records the snapshot and prunes in steps, and may get only part of the way.
            StoragePoisoned: The commit failed, and its outcome is unknown.
        """
        self.store.commit([(self, batch)])

    def append(self, entries: Sequence[Entry[C]]) -> None:
        """Append entries that continue the log. Raises as `write` does."""
        self.write(WriteBatch(entries=entries))

    def truncate(self, at: int) -> None:
        """Remove every entry with an index of ``at`` or more. Raises as `write` does."""
        self.write(WriteBatch(truncate_from=at))

    def prune_prefix(self, up_to: int) -> None:
        """Remove every entry up to and including ``up_to``. Raises as `write` does."""
        self.write(WriteBatch(prune_to=up_to))

    def reset_to(self, last_pruned: LogId) -> None:
        """Remove all entries, so that the next one follows ``last_pruned``. Raises as `write` does."""
        self.write(WriteBatch(reset_to=last_pruned))

    def delete(self) -> None:
        """Delete this log permanently, together with its term, vote and identity.

        Opening the same identity again creates an empty log with a new store id, so that it counts as another
        replica.
        """
        self.store.delete_log(self.slot)

    def __repr__(self) -> str:
        identity, state = self.slot.identity, self.slot.state
        return (
            f"GroupLog({identity.group[:5].hex()} {self.available()} "
            f"term {state.hard_state.term}, {self.store.url})"
        )
