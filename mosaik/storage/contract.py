"""The storage contract: what consensus needs of a log, and all that it may rely on.

Theory of operation
-------------------
A `Store` is one opened store. It holds the logs of any number of groups, has one writer,
and commits batches of several logs in one transaction with one sync. A `GroupLog` is the log of one
group in it. Every change goes through one door, `Store.commit`; the rest of the verbs
are one-line calls of it.

Every method blocks. The framework calls them from the environment's one writer thread, never from an
event loop. The rules that an implementation keeps are written out, numbered, in ``docs/explanation/storage.md``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from typing import Any, Protocol, TypeVar, overload, runtime_checkable

import msgspec

from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import HardState, LogId, SnapshotRef, WriteBatch
from mosaik.primitives.position import Cursor, IndexRange

__all__ = [
    "Capability",
    "Description",
    "GroupLog",
    "LogIdentity",
    "Repairable",
    "Store",
    "SyncMode",
]

C = TypeVar("C")
T = TypeVar("T")


class Capability(StrEnum):
    """What a backend says it survives; each claim is tested."""

    KILL_SAFE = "kill-safe"
    POWER_SAFE = "power-safe"
    CORRUPTION_DETECTING = "corruption-detecting"
    SHARED_SYNC = "shared-sync"


class SyncMode(StrEnum):
    """What an acknowledged batch survives: power loss (``full``) or the process's death (``os``)."""

    FULL = "full"
    OS = "os"


class Description(msgspec.Struct, frozen=True, kw_only=True):
    """What an opened store really gives, read back from the engine and not from what was asked.

    Attributes:
        url: where it is, with any password hidden.
        engine: the engine's name and version.
        sync: what an acknowledgement survives.
        capabilities: what the backend claims under these settings.
        settings: the engine's own values that this rests on, by name.
    """

    url: str
    engine: str
    sync: SyncMode
    capabilities: frozenset[Capability]
    settings: Mapping[str, str] = {}


class LogIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """Whose log it is; stamped on the log when it is made and compared at every opening.

    Attributes:
        group: the group's id, 32 bytes; names the log within the store.
        peer: the node's id, 32 bytes.
        key: a fingerprint of the group key, 32 bytes.
        parts: the named parts that make up the group id, as people would write them.
    """

    group: bytes
    peer: bytes
    key: bytes
    # The struct is stored as a map, and existing stores have this field under the key "parts".
    components: Mapping[str, str] = msgspec.field(default={}, name="parts")


@runtime_checkable
class GroupLog(Protocol[C]):
    """The log of one group on one node.

    Reads raise `CorruptEntry` for an entry that was acknowledged and is not what was written,
    `StoragePoisoned` after a failed write, `StorageClosed` after `close` of the environment.
    """

    @property
    def store(self) -> Store:
        """The store that holds this log."""
        ...

    @property
    def identity(self) -> LogIdentity:
        """Whose log it is."""
        ...

    @property
    def hard_state(self) -> HardState:
        """The last written hard state; its ``store`` is set from the first opening on."""
        ...

    @property
    def last_pruned(self) -> LogId:
        """The last pruned (or reset) position; all zero when nothing was ever pruned."""
        ...

    @property
    def last_id(self) -> LogId:
        """The last entry's cursor and checksum; the `anchor` when there is no entry."""
        ...

    @property
    def term_starts(self) -> Sequence[tuple[int, int]]:
        """``(first index, term)`` of each run of equal terms in the log, ascending; kept, not scanned."""
        ...

    @property
    def snapshot(self) -> SnapshotRef | None:
        """The newest snapshot recorded."""
        ...

    @property
    def suspect(self) -> IndexRange | None:
        """Entries beyond the watermark that are damaged or missing: neither served nor dropped.

        A torn write and rot look alike there. While this is set `last` is the last good entry;
        a batch that overwrites the range (``truncate_from``, ``reset_to``) ends the suspicion.
        """
        ...

    @property
    def suspect_term(self) -> int:
        """No acknowledged entry of the suspect range was of a higher term; 0 without one."""
        ...

    def available(self) -> IndexRange:
        """``start`` is the last pruned index (itself not readable), ``end`` the last index."""
        ...

    def last(self) -> Cursor:
        """The last entry's cursor; the pruned one without entries; (0, 0) when there was never one."""
        ...

    def term_at(self, index: int) -> int | None:
        """The term of an entry, of the pruned boundary, or 0 for index 0; else None."""
        ...

    def get(self, index: int) -> Entry[C] | None:
        """One entry; None outside what is available."""
        ...

    def get_range(self, first: int, last: int, *, limit: int | None = None) -> list[Entry[C]]:
        """The entries from ``first`` to ``last``, clamped to what is available, ascending.

        Args:
            limit: stop once this many sealed bytes were collected; at least one entry is returned
                when there is one.
        """
        ...

    def write(self, batch: WriteBatch[C]) -> None:
        """Commits one batch: durable, atomic and readable on return.

        Raises:
            InvalidBatch: it does not fit; nothing was written.
            CorruptEntry: an entry that must be read to cut the log there is damaged; nothing was
                written.
            StorageFull: refused before anything was written; may be retried.
            StoragePoisoned: it failed at or after the commit; the outcome is unknown.
        """
        ...

    def append(self, entries: Sequence[Entry[C]]) -> None:
        """Adds entries at the end."""
        ...

    def truncate(self, at: int) -> None:
        """Removes every entry with an index of ``at`` or more."""
        ...

    def prune_prefix(self, up_to: int) -> None:
        """Removes every entry up to and including ``up_to``; the rest keep their indices."""
        ...

    def reset_to(self, last_pruned: LogId) -> None:
        """Removes everything; the next entry continues after ``anchor``."""
        ...

    def delete(self) -> None:
        """Forgets this log and its identity for good; a later opening makes a new store id."""
        ...


@runtime_checkable
class Store(Protocol):
    """One opened store: its logs, its one writer, its one sync."""

    @property
    def key(self) -> str:
        """Equal for two openings of the same store: real path and engine."""
        ...

    @property
    def poisoned(self) -> BaseException | None:
        """What poisoned this opening, if anything did."""
        ...

    @overload
    def log(self, identity: LogIdentity, decode: None = None) -> GroupLog[Any]: ...
    @overload
    def log(self, identity: LogIdentity, decode: Callable[[bytes], C]) -> GroupLog[C]: ...
    def log(
        self, identity: LogIdentity, decode: Callable[[bytes], Any] | None = None
    ) -> GroupLog[Any]:
        """Opens, or makes, the log of a group. Scans nothing.

        Args:
            decode: what `Entry.command` will use.

        Raises:
            StorageMismatch: the store is another node's, or holds this key's log under other parts.
            CorruptEntry: an acknowledged entry at its end is missing or damaged.
        """
        ...

    def logs(self) -> list[LogIdentity]:
        """Whose logs the store holds.

        Raises:
            CorruptEntry: a log that was acknowledged is gone, or its record is damaged.
        """
        ...

    def commit(self, batches: Sequence[tuple[GroupLog[Any], WriteBatch[Any]]]) -> None:
        """Writes batches of several logs in one transaction with one sync, all or none.

        Every batch is validated before the transaction opens.
        """
        ...

    def verify(self, log: GroupLog[Any], report: Callable[[int], None] | None = None) -> None:
        """Reads every entry of a log; raises `CorruptEntry` for the first that is damaged.

        Args:
            report: is called with the index reached, now and then.
        """
        ...

    def describe(self) -> Description:
        """What this store really gives."""
        ...

    def idle(self) -> None:
        """Does what may be done late; called by the writer thread when it has had nothing to write."""
        ...

    def close(self) -> None:
        """Releases the store. Closing twice does nothing."""
        ...


@runtime_checkable
class Repairable(Protocol):
    """An environment that helps a replica to get acknowledged entries back that are damaged. Without this the
    group ends on such a node."""

    def first_corrupt(self, identity: LogIdentity, index: int) -> int:
        """Where the damage began that somebody met at an index: those before it may be unreadable, too.

        Raises:
            CorruptEntry: more is missing than entries.
        """
        ...

    def repair(self, identity: LogIdentity, entries: Sequence[Entry[Any]]) -> bool:
        """Puts damaged entries of a log back where they stood.

        Args:
            entries: from the damaged one on, as another replica has them, and perhaps more than are needed.

        Returns:
            False when they are not the ones that stood there, or too few; nothing is changed then.
        """
        ...

    def read_for_repair(self, identity: LogIdentity, first: int, limit: int) -> list[Entry[Any]]:
        """Reads entries for a replica that lacks them, also from a log that is damaged itself, or that was
        opened without some.

        Args:
            first: from where on.
            limit: about how many bytes of them.

        Returns:
            Those before the first one that cannot be read here either; perhaps none.
        """
        ...

    def mark_faulty(self, identity: LogIdentity, first: int) -> bool:
        """Opens a log, anew if it was open, without its entries from ``first`` on: that one was acknowledged
        and is damaged, and nobody gave it back. They are `GroupLog.suspect` from then on, until others are
        written in their place.

        Returns:
            False where nobody could supply them, as no other replica votes, and where that entry can be read:
            nothing is changed then. Nor is it where the entry was pruned meanwhile; the log opens without it.

        Raises:
            CorruptEntry: more is missing than entries.
        """
        ...
