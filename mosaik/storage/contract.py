"""The storage contract: everything that consensus may assume about a log.

Theory of operation
-------------------
A `Store` is one open database. It holds the logs of any number of groups, and only one process has
it open at a time. A `GroupLog` is the log of one group in a store. Every write goes through
`Store.commit`, which writes the batches of several logs in one transaction with one sync. The write
methods of `GroupLog` are shorthands for it.

Every method may block. mosaik calls them on the store's writer thread, never on an event loop.

Terms
-----
- An entry is *sealed* when it is encoded together with its checksum and the checksum of its
  predecessor. Stores keep the sealed bytes unchanged.
- A batch is *acknowledged* once `Store.commit` has returned.
- The *watermark* records how far each log was acknowledged. It is kept outside the database, so
  that a database that silently loses its end is detected. It may lag by about a second.
- Entries are *suspect* if they are unreadable and may have been acknowledged; see
  `GroupLog.suspect`.
- A store is *poisoned* after a write with an unknown outcome. It then refuses all calls until it is
  reopened.

``docs/explanation/storage.md`` lists the rules that an implementation must follow, and
``mosaik storage check`` tests them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from typing import Any, Protocol, TypeVar, overload, runtime_checkable

import msgspec

from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import HardState, LogId, SnapshotRef, WriteBatch
from mosaik.primitives.position import Cursor, IndexRange

C = TypeVar("C")
T = TypeVar("T")


class Capability(StrEnum):
    """A guarantee that a backend declares. ``mosaik storage check`` tests each one.

    Attributes:
        KILL_SAFE: Acknowledged batches survive when the process is killed.
        POWER_SAFE: Acknowledged batches survive a power loss.
        CORRUPTION_DETECTING: Corrupt data is reported and never returned as valid.
        SHARED_SYNC: Batches of several logs are committed with one sync.
    """

    KILL_SAFE = "kill-safe"
    POWER_SAFE = "power-safe"
    CORRUPTION_DETECTING = "corruption-detecting"
    SHARED_SYNC = "shared-sync"


class Description(msgspec.Struct, frozen=True, kw_only=True):
    """The effective configuration of an open store, as read back from the engine.

    Attributes:
        url: The store's URL, with any password hidden.
        engine: The engine's name and version.
        capabilities: The guarantees that the backend declares under these settings.
        settings: The engine's own settings that these guarantees depend on, by name.
    """

    url: str
    engine: str
    capabilities: frozenset[Capability]
    settings: Mapping[str, str] = {}


class LogIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """The group and node that a log belongs to. It is stored with the log and checked at every open.

    Attributes:
        group: The group id, 32 bytes. It identifies the log within the store.
        peer: The node's id, 32 bytes.
        key: A fingerprint of the group key, 32 bytes.
        components: The named values from which the group id is derived, in readable form. They let
            an error say which one has changed.
    """

    group: bytes
    peer: bytes
    key: bytes
    # The struct is stored as a map, so this key is part of the store format.
    components: Mapping[str, str] = msgspec.field(default={}, name="parts")

    @property
    def machine(self) -> str:
        """The signature of the group's state machine, in hex."""
        return self.components.get("machine", "")


@runtime_checkable
class GroupLog(Protocol[C]):
    """The Raft log and hard state of one group on one node.

    Methods that read entries raise `CorruptEntry` if an acknowledged entry differs from what was
    written, `StoragePoisoned` after a failed write, and `StorageClosed` after the store is closed.
    """

    @property
    def store(self) -> Store:
        """The store that holds this log."""
        ...

    @property
    def identity(self) -> LogIdentity:
        """The group and node that this log belongs to."""
        ...

    @property
    def hard_state(self) -> HardState:
        """The hard state that was written last. Its ``store`` id is set when the log is created."""
        ...

    @property
    def last_pruned(self) -> LogId:
        """The id of the last entry removed by pruning or set by a reset. All zero if there is none."""
        ...

    @property
    def last_id(self) -> LogId:
        """The term, index and checksum of the last entry, or `last_pruned` if the log is empty."""
        ...

    @property
    def term_starts(self) -> Sequence[tuple[int, int]]:
        """The ``(first index, term)`` of each run of entries with the same term, ascending.

        The store maintains this list. It must not scan the log to build it.
        """
        ...

    @property
    def snapshot(self) -> SnapshotRef | None:
        """The most recently recorded snapshot, or None. It never ends after `last_id`.

        A reset forgets it, unless the log is reset to the snapshot's last entry.
        """
        ...

    @property
    def suspect(self) -> IndexRange | None:
        """The corrupt or missing entries after `last_id` that may have been acknowledged, or None.

        Beyond the watermark, a torn write looks the same as later corruption (Alagappan et al.,
        "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018). The store therefore
        neither returns these entries nor forgets that they existed. The range shrinks as entries
        are appended, and is cleared by a batch with ``truncate_from`` or ``reset_to`` that covers
        it. A reset that also records a snapshot keeps the part after that snapshot, unless it
        starts a new replica. Both ends are included.
        """
        ...

    @property
    def suspect_term(self) -> int:
        """An upper bound on the terms of acknowledged entries in `suspect`, or 0 if there are none."""
        ...

    def available(self) -> IndexRange:
        """Return the readable range: the indices after ``start``, up to and including ``end``.

        ``start`` is the last pruned index, and ``end`` is the last index.
        """
        ...

    def last(self) -> Cursor:
        """Return the term and index of `last_id`, which are (0, 0) if the log never had an entry."""
        ...

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at ``index``.

        Returns:
            The term of an available entry or of `last_pruned`, 0 for index 0, and otherwise None.
        """
        ...

    def get(self, index: int) -> Entry[C] | None:
        """Return the entry at ``index``, or None if it is not available."""
        ...

    def get_range(self, first: int, last: int, *, limit: int | None = None) -> Sequence[Entry[C]]:
        """Return the available entries from ``first`` to ``last``, in ascending order.

        The result is a read-only sequence, which may build each `Entry` when it is accessed.

        Args:
            first: The first index, included.
            last: The last index, included.
            limit: Stop after this many sealed bytes have been collected. At least one entry is
                returned if the range has any.
        """
        ...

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
        ...

    def append(self, entries: Sequence[Entry[C]]) -> None:
        """Append entries that continue the log. Raises as `write` does."""
        ...

    def truncate(self, at: int) -> None:
        """Remove every entry with an index of ``at`` or more. Raises as `write` does."""
        ...

    def prune_prefix(self, up_to: int) -> None:
        """Remove every entry up to and including ``up_to``. Raises as `write` does."""
        ...

    def reset_to(self, last_pruned: LogId) -> None:
        """Remove all entries, so that the next one follows ``last_pruned``. Raises as `write` does."""
        ...

    def delete(self) -> None:
        """Delete this log, its hard state and its identity permanently.

        Opening the same identity again creates an empty log with a new store id.
        """
        ...


@runtime_checkable
class Store(Protocol):
    """An open database that holds the logs of one node's groups."""

    @property
    def key(self) -> str:
        """A string that is equal for all handles of the same store, such as the engine and real path."""
        ...

    @property
    def poisoned(self) -> BaseException | None:
        """The exception that poisoned this store, or None."""
        ...

    @overload
    def log(self, identity: LogIdentity, decode: None = None) -> GroupLog[Any]: ...
    @overload
    def log(self, identity: LogIdentity, decode: Callable[[bytes], C]) -> GroupLog[C]: ...
    def log(
        self, identity: LogIdentity, decode: Callable[[bytes], Any] | None = None
    ) -> GroupLog[Any]:
        """Open a group's log, and create it if it does not exist. Does not scan the entries.

        Args:
            identity: The group and node that the log belongs to.
            decode: The function with which `Entry.command` decodes the entries that are read.

        Raises:
            StorageMismatch: The store belongs to another node, or it holds a log with the same key
                and machine but other components.
            CorruptEntry: An acknowledged entry at the end of the log is missing or corrupt.
        """
        ...

    def logs(self) -> list[LogIdentity]:
        """Return the identities of all logs in the store.

        Raises:
            CorruptEntry: An acknowledged log is missing, or its record is corrupt.
        """
        ...

    def commit(self, batches: Sequence[tuple[GroupLog[Any], WriteBatch[Any]]]) -> None:
        """Write the batches of several logs in one atomic transaction with one sync.

        Every batch is validated before the transaction begins.

        Args:
            batches: Pairs of a log of this store and its batch. A log may occur only once.

        Raises:
            StorageError: As for `GroupLog.write`.
        """
        ...

    def verify(self, log: GroupLog[Any], report: Callable[[int], None] | None = None) -> None:
        """Read and verify every entry of a log.

        Args:
            log: A log of this store.
            report: Called periodically with the index reached.

        Raises:
            CorruptEntry: For the first corrupt entry.
        """
        ...

    def describe(self) -> Description:
        """Return the store's effective configuration."""
        ...

    def idle(self) -> None:
        """Do deferred work, such as flushing the watermark. The writer thread calls this when idle."""
        ...

    def close(self) -> None:
        """Close the store. Calling this again does nothing."""
        ...


@runtime_checkable
class Repairable(Protocol):
    """The optional methods of a `Store` with which a replica repairs corrupt entries from its peers.

    If a store lacks them, a corrupt acknowledged entry terminates the group on that node. The
    protocol follows Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", FAST
    2018.
    """

    def first_corrupt(self, identity: LogIdentity, index: int) -> int:
        """Return the start of the run of unreadable entries that includes ``index``.

        Args:
            identity: The log.
            index: The index at which a read failed. Entries before it may be unreadable too.

        Raises:
            CorruptEntry: More than entries is lost, for example the log's record.
        """
        ...

    def repair(self, identity: LogIdentity, entries: Sequence[Entry[Any]]) -> bool:
        """Overwrite corrupt entries with intact copies.

        Args:
            identity: The log.
            entries: Another replica's entries, starting at the first corrupt one. There may be more
                than are needed.

        Returns:
            True if entries were repaired. False, with nothing changed, if they differ from the
            original ones or are too few to prove that they match.
        """
        ...

    def read_for_repair(self, identity: LogIdentity, first: int, limit: int) -> list[Entry[Any]]:
        """Read entries for another replica's repair, even if this log is corrupt or they are suspect.

        Args:
            identity: The log.
            first: The first index to read.
            limit: The approximate number of bytes to return.

        Returns:
            The entries up to the first one that is unreadable here too. The list is empty if
            ``first`` is unreadable or pruned.
        """
        ...

    def discard_covered(self, identity: LogIdentity) -> bool:
        """Prune a log up to its snapshot, to get past corrupt entries that the snapshot replaces.

        This works on a log that is too corrupt to be opened, and needs no peer. Open handles of
        the log see the change. Corruption after the snapshot remains, and is reported as before.

        Args:
            identity: The log.

        Returns:
            True if the log has changed, so that the failed open or read is worth another attempt.
            False if it has no snapshot, or nothing at or below the snapshot is in the way any more.

        Raises:
            CorruptEntry: More than entries is lost, for example the log's record.
        """
        ...

    def mark_faulty(self, identity: LogIdentity, first: int) -> bool:
        """Shorten a log to the entries before a corrupt one that no peer could repair.

        The entries from ``first`` on stay in the store, but they are `GroupLog.suspect` until a
        leader overwrites them. Open handles of the log see the change. The log is never shortened
        to less than its snapshot: a corrupt entry at or below it is removed by `discard_covered`.

        Args:
            identity: The log.
            first: The index of the acknowledged entry that is corrupt.

        Returns:
            True if the log can be opened now, also if the entry has been pruned in the meantime.
            False, with nothing changed, if the entry is readable or there is no other voter that
            could supply it.

        Raises:
            CorruptEntry: More than entries is lost, for example the log's record.
        """
        ...
