"""The persistent state of a replica, and the batch in which it is written.

Consensus produces these values and storage persists them. They are the only types that the two
share.
"""

from collections.abc import Sequence
from typing import Final, Generic, NamedTuple, TypeVar

import msgspec

from mosaik.primitives.entry import Entry
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.primitives.membership import BootstrapProposal, Configuration, Replica
from mosaik.primitives.position import Count, Cursor

C = TypeVar("C")

#: The number of abandoned clusters that a store remembers, so that it can redirect their slow
#: members.
ABANDONED_KEPT: Final = 64
#: The format of a log's entries and of its snapshot's metadata.
LOG_FORMAT: Final = 3


class LogId(NamedTuple):
    """The term, index and checksum of a log entry. `LogId()` is the position before entry 1.

    The checksums form a chain: the next entry holds `checksum` as its `previous`.
    """

    term: Count = 0
    index: Count = 0  # type: ignore[assignment]  # shadows the unused tuple.index
    checksum: int = 0

    @property
    def cursor(self) -> Cursor:
        """The term and index, without the checksum."""
        return Cursor(self.term, self.index)


class CommitHint(NamedTuple):
    """The last entry that a replica knew to be committed in a cluster; see `mosaik.replica.loading`."""

    cluster_id: bytes = b""
    entry: LogId = LogId()


class SnapshotMetadata(msgspec.Struct, frozen=True, array_like=True):
    """What a replica needs to know about the log entries that a snapshot replaces (thesis §5.1).

    It is a function of the log up to the snapshot's last entry, so it is equal on all replicas. `time_ms` is
    that entry's timestamp, and `machine` describes the state machine version that the group used at that
    point. `configs` has the two newest membership configurations with their indices, oldest first.
    `bootstrapped`, `first_command` and `abandon` are the indices of the `BOOTSTRAPPED` entry, the first
    `COMMAND` entry and the `ABANDON` entry, or 0; see `EntryKind`.
    """

    cluster_id: bytes = b""
    time_ms: Count = 0
    configs: tuple[tuple[Count, Configuration], ...] = ()
    bootstrapped: Count = 0
    first_command: Count = 0
    abandon: Count = 0
    machine: MachineSpec = MachineSpec()


class SnapshotRef(msgspec.Struct, frozen=True, array_like=True):
    """A reference to a snapshot, with everything that consensus needs to know about it.

    `name` is its name in the node's snapshot store. `size` counts the stored bytes, and `digest` is their
    BLAKE3 hash. `metadata` summarizes the entries up to `last_included`.
    """

    last_included: LogId
    name: str
    size: Count
    digest: bytes
    metadata: SnapshotMetadata = SnapshotMetadata()


class HardState(msgspec.Struct, frozen=True, array_like=True):
    """The state that a replica persists besides its log entries (thesis §3.8).

    It also holds the indices of special entries, so that a restart need not scan the log. The
    encoding is positional: never reorder the fields.

    Attributes:
        store: The store's id, 16 bytes. Empty only before the first write.
        incarnation: The number of times that the replica erased its log on purpose. It never
            decreases.
        cluster_id: The id of the cluster (one bootstrap of the group and the log that grows from it) that the
            replica belongs to, or empty while the replica is uninitialized.
        bootstrap_proposal: The proposal that created the cluster, if this replica accepted it.
        configs: The indices of the two newest `CONFIG` entries, and of any among the unreadable entries at
            the end of the log, oldest first.
        bootstrapped: The index of the `BOOTSTRAPPED` entry, or 0.
        first_command: The index of the first `COMMAND` entry, or 0.
        abandon: The index of the `ABANDON` entry, or 0.
        abandoned: Clusters that this replica left through a committed `ABANDON` entry, each with
            the id of the cluster that replaced it (empty if none did).
        quarantine: True after a peer proved that this store was rolled back. The replica no longer
            votes or acknowledges entries.
        acked_positions: The highest term and match index seen from each replica, to detect
            rollbacks.
        fenced: The index at which the replica's state differed from that of a majority of the
            voters, or 0. The replica still votes, but serves no state.
        log_format: The format that a release must know to run on this log. It never decreases.
    """

    term: int = 0
    voted_for: Replica | None = None
    store: bytes = b""
    incarnation: int = 0
    cluster_id: bytes = b""
    bootstrap_proposal: BootstrapProposal | None = None
    configs: tuple[int, ...] = ()
    bootstrapped: int = 0
    first_command: int = 0
    abandon: int = 0
    abandoned: tuple[tuple[bytes, bytes], ...] = ()
    quarantine: bool = False
    acked_positions: tuple[tuple[Replica, Cursor], ...] = ()
    fenced: int = 0
    log_format: int = LOG_FORMAT

    @property
    def is_unfinished_copy(self) -> bool:
        """True if this log is the target of a copy or a restore that has not finished.

        Such a log has `quarantine` set, and gets its cluster id only after it has been verified.
        """
        return self.quarantine and not self.cluster_id


class WriteBatch(msgspec.Struct, Generic[C], frozen=True):
    """One atomic, synced change to a log. The fields take effect in the order listed.

    Attributes:
        hard_state: Replaces the replica's `HardState`, which holds its term and its vote.
        reset_to: Deletes every entry. The log continues after this log id. The recorded snapshot
            is forgotten, unless it ends there.
        truncate_from: Deletes the entries at and above this index.
        entries: Appended to the log. They must continue its last entry.
        prune_to: Deletes the entries at and below this index.
        snapshot: Recorded as the newest snapshot. Its last entry must be in the log, or be pruned.
    """

    hard_state: HardState | None = None
    reset_to: LogId | None = None
    truncate_from: int | None = None
    entries: Sequence[Entry[C]] = ()
    prune_to: int | None = None
    snapshot: SnapshotRef | None = None

    @property
    def is_empty(self) -> bool:
        return (
            self.hard_state is None
            and self.reset_to is None
            and self.truncate_from is None
            and not self.entries
            and self.prune_to is None
            and self.snapshot is None
        )
