"""The reference model of a log on disk: a plain list that enforces the storage contract."""

from typing import Any

from mosaik.consensus import RecoveredState
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.hard_state import HardState, LogId, SnapshotRef, WriteBatch
from mosaik.primitives.membership import Configuration, configuration_codec
from mosaik.storage.framework.log import GroupLog
from tests.simulation.checks.violation import Property, Violation

__all__ = ["PlainStore"]


def _require(condition: bool, detail: str) -> None:
    if not condition:
        raise Violation(Property.STORE_CONTRACT, detail)


class PlainStore:
    """The hard state and the entries that one disk should contain.

    Attributes:
        snapshot: The recorded snapshot.
        suspect: The last index of the suspect tail, or 0. Entries up to it may have been
            acknowledged but can no longer be read.
        suspect_term: The highest term of any such entry.
        unreadable: The entries after the last readable one. Repair may make them readable again.
        synced: None while the store is trusted. After a failed sync, the last index that survives a
            power loss.
    """

    def __init__(self, store_id: bytes) -> None:
        self.hard_state = HardState(store=store_id)
        self.last_pruned = LogId()
        self.snapshot: SnapshotRef | None = None
        self.entries: list[Entry[Any]] = []
        self.suspect = 0
        self.suspect_term = 0
        self.unreadable: list[Entry[Any]] = []
        self.synced: int | None = None

    @classmethod
    def read(cls, log: GroupLog[Any]) -> PlainStore:
        """Read a real log completely and return its model."""
        store = cls(log.hard_state.store)
        store.hard_state, store.last_pruned = log.hard_state, log.last_pruned
        store.snapshot = log.snapshot
        first, last = log.last_pruned.index + 1, log.last_id.index
        while first <= last:
            chunk = log.get_range(first, last)
            _require(
                bool(chunk) and chunk[0].index == first,
                f"entry {first} is missing from a log that ends at {last}",
            )
            store.entries.extend(chunk)
            first = chunk[-1].index + 1
        store.suspect = log.suspect.end if log.suspect is not None else 0
        store.suspect_term = log.suspect_term
        return store

    def configurations(self) -> list[Configuration]:
        """Return the configurations whose indexes are in the hard state."""
        return [configuration for _, configuration in self._indexed_configurations()]

    def _indexed_configurations(self) -> list[tuple[int, Configuration]]:
        compacted = dict(self.snapshot.metadata.configs) if self.snapshot is not None else {}
        found: list[tuple[int, Configuration]] = []
        for index in self.hard_state.configs:
            if index <= self.last_pruned.index:
                _require(index in compacted, f"the snapshot lacks the configuration at {index}")
                found.append((index, compacted[index]))
            elif (entry := self.entry(index)) is not None:
                found.append((index, configuration_codec.decode(entry.payload)))
        return found

    def has_same_content(self, other: PlainStore) -> bool:
        """Return whether both stores have the same hard state and the same entries."""
        return (
            self.hard_state == other.hard_state
            and self.last_pruned == other.last_pruned
            and self.snapshot == other.snapshot
            and [entry.sealed for entry in self.entries]
            == [entry.sealed for entry in other.entries]
        )

    def __str__(self) -> str:
        hard = self.hard_state
        vote = f", vote {hard.voted_for.peer[:3].hex()}" if hard.voted_for is not None else ""
        suspect = f", suspect up to {self.suspect}" if self.suspect else ""
        return (
            f"{hard.store[:3].hex()}.{hard.incarnation} {hard.cluster_id[:3].hex()} term {hard.term}{vote}, "
            f"{self.last_pruned.index}..{self.last} #{self.tail.checksum:08x}{suspect}"
        )

    def corrupt_from(self, from_index: int) -> None:
        """Make all entries from `from_index` on unreadable, and mark them as suspect."""
        self.suspect = max(self.suspect, self.last)
        self.suspect_term = max(self.suspect_term, self.tail.term)
        self.entries = self.entries[: from_index - self.last_pruned.index - 1]

    @property
    def is_trusted(self) -> bool:
        """Whether no sync has failed."""
        return self.synced is None

    def fail_sync(self) -> None:
        """Make the store untrusted: a power loss may drop all entries that are written from now on."""
        if self.synced is None:
            self.synced = self.last

    def discard_covered(self) -> None:
        """Prune all entries that the snapshot covers, readable or not."""
        assert self.snapshot is not None
        self.last_pruned = end = self.snapshot.last_included
        self.entries = [entry for entry in self.entries if entry.index > end.index]
        self.unreadable = [entry for entry in self.unreadable if entry.index > end.index]
        if self.suspect <= end.index:
            self.suspect = 0

    def trimmed_to(self, log: GroupLog[Any]) -> PlainStore:
        """Return a copy that ends where the real log on a corrupt disk ends."""
        trimmed = self.copy()
        written, count = (
            [*self.entries, *self.unreadable],
            max(0, log.last_id.index - self.last_pruned.index),
        )
        trimmed.entries, trimmed.unreadable = written[:count], written[count:]
        trimmed.suspect = log.suspect.end if log.suspect is not None else 0
        trimmed.suspect_term = log.suspect_term
        return trimmed

    def copy(self) -> PlainStore:
        """Return an independent copy."""
        copy = PlainStore(self.hard_state.store)
        copy.hard_state, copy.last_pruned, copy.entries = (
            self.hard_state,
            self.last_pruned,
            [*self.entries],
        )
        copy.suspect, copy.suspect_term = self.suspect, self.suspect_term
        copy.snapshot, copy.synced = self.snapshot, self.synced
        copy.unreadable = [*self.unreadable]
        return copy

    @property
    def tail(self) -> LogId:
        """The id of the last entry."""
        if not self.entries:
            return self.last_pruned
        last = self.entries[-1]
        return LogId(last.term, last.index, last.checksum)

    @property
    def last(self) -> int:
        """The index of the last entry."""
        return self.entries[-1].index if self.entries else self.last_pruned.index

    def entry(self, index: int) -> Entry[Any] | None:
        """Return the entry at `index`, or None if the store does not have it."""
        at = index - self.last_pruned.index - 1
        return self.entries[at] if 0 <= at < len(self.entries) else None

    def range(self, first: int, last: int) -> list[Entry[Any]]:
        """Return the entries from `first` to `last` inclusive that the store has."""
        base = self.last_pruned.index + 1
        return self.entries[max(0, first - base) : max(0, last - base + 1)]

    def fetch(self, first: int, last: int, limit: int) -> list[Entry[Any]]:
        """Return entries from `first` to `last`, limited to `limit` bytes but at least one.

        Return an empty list if the store does not have the entry at `first`.
        """
        if self.entry(first) is None:
            return []
        taken: list[Entry[Any]] = []
        size = 0
        for entry in self.range(first, last):
            size += len(entry.sealed)
            if taken and size > limit:
                break
            taken.append(entry)
        return taken

    def apply(self, batch: WriteBatch[Any]) -> None:
        """Apply one batch atomically.

        Raises:
            Violation: The batch breaks the storage contract. The store is then unchanged.
        """
        last_pruned, entries, snapshot = self.last_pruned, self.entries, self.snapshot
        if batch.reset_to is not None:
            last_pruned, entries, snapshot = batch.reset_to, [], None
        if batch.truncate_from is not None:
            at = batch.truncate_from
            last = entries[-1].index if entries else last_pruned.index
            _require(
                last_pruned.index < at <= last + 1,
                f"truncation at {at} in a log that ends at {last}",
            )
            entries = entries[: at - last_pruned.index - 1]
        if batch.entries:
            entries = [*entries, *_validated_entries(last_pruned, entries, batch)]
        if batch.hard_state is not None:
            _check_successor(self.hard_state, batch.hard_state)
        hard = batch.hard_state or self.hard_state
        last = entries[-1].index if entries else last_pruned.index
        truncates = batch.reset_to is not None or batch.truncate_from is not None
        # New entries replace the corrupt ones. If they cover only a part, the rest stays suspect.
        # So does the part that follows an installed snapshot.
        installs = batch.snapshot is not None and batch.truncate_from is None
        suspect = 0 if (truncates and not installs) or last >= self.suspect else self.suspect
        if batch.hard_state is not None or truncates or self.suspect:
            _check_references(hard, last_pruned, entries, suspect)
        _require(
            not entries or entries[-1].term <= hard.term,
            "an entry has a higher term than the hard state",
        )
        if batch.prune_to is not None and batch.prune_to > last_pruned.index:
            _require(
                batch.prune_to <= last, f"pruning to {batch.prune_to} a log that ends at {last}"
            )
            end = entries[batch.prune_to - last_pruned.index - 1]
            entries = entries[batch.prune_to - last_pruned.index :]
            last_pruned = LogId(end.term, end.index, end.checksum)
        self.hard_state, self.last_pruned, self.entries = hard, last_pruned, entries
        self.snapshot = batch.snapshot or snapshot
        self.suspect = suspect
        if self.synced is not None and batch.entries:
            self.synced = min(self.synced, batch.entries[0].index - 1)
        if truncates or batch.entries:
            self.unreadable = []

    def recovered(self, peer: bytes, newest: int) -> RecoveredState:
        """Return the state from which a core starts after it opens this store.

        Args:
            newest: Number of recent entries to include.
        """
        starts: list[tuple[int, int]] = []
        for entry in self.entries:
            if not starts or starts[-1][1] != entry.term:
                starts.append((entry.index, entry.term))
        return RecoveredState(
            peer=peer,
            hard_state=self.hard_state,
            last_pruned=self.last_pruned,
            last_id=self.tail,
            term_starts=starts,
            configurations=self._indexed_configurations(),
            recent_entries=self.entries[-newest:],
            suspect=self.suspect,
            suspect_term=self.suspect_term,
            sync_failure="" if self.is_trusted else "Replace the store.",
            snapshot=self.snapshot,
        )


def _validated_entries(
    last_pruned: LogId, entries: list[Entry[Any]], batch: WriteBatch[Any]
) -> list[Entry[Any]]:
    term, index, checksum = last_pruned
    time_ms = 0
    if entries:
        last = entries[-1]
        term, index, checksum, time_ms = last.term, last.index, last.checksum, last.time_ms
    for entry in batch.entries:
        if entry.index != index + 1:
            _require(False, f"{entry} does not follow index {index}")
        if entry.previous != checksum:
            _require(False, f"{entry} does not continue the checksum chain at {checksum:08x}")
        if entry.term < term or entry.time_ms < time_ms:
            _require(False, f"{entry} has a lower term or timestamp than its predecessor")
        term, index, checksum, time_ms = entry.term, entry.index, entry.checksum, entry.time_ms
    return list(batch.entries)


def _check_successor(old: HardState, new: HardState) -> None:
    if old.store != new.store:
        return
    _require(
        new.incarnation >= old.incarnation,
        f"the incarnation went back from {old.incarnation} to {new.incarnation}",
    )
    if (old.incarnation, old.cluster_id) != (new.incarnation, new.cluster_id):
        return
    _require(new.term >= old.term, f"the term went back from {old.term} to {new.term}")
    if new.term == old.term and old.voted_for is not None:
        _require(new.voted_for == old.voted_for, f"a second vote in term {new.term}")


def _check_references(
    hard: HardState, last_pruned: LogId, entries: list[Entry[Any]], suspect: int
) -> None:
    """Require that each index in the hard state refers to an entry of the right kind, or a suspect one."""
    last = entries[-1].index if entries else last_pruned.index
    referenced = [(index, EntryKind.CONFIG) for index in hard.configs]
    referenced += [
        (hard.bootstrapped, EntryKind.BOOTSTRAPPED),
        (hard.first_command, EntryKind.COMMAND),
        (hard.abandon, EntryKind.ABANDON),
    ]
    for index, kind in referenced:
        if index <= last_pruned.index or last < index <= suspect:
            continue
        at = index - last_pruned.index - 1
        _require(
            at < len(entries),
            f"the hard state refers to a {kind.name} entry at {index}, past the end of the log",
        )
        _require(
            entries[at].kind is kind,
            f"the hard state refers to {entries[at]} as a {kind.name} entry",
        )
