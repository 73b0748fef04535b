"""What a replica keeps in memory while it detects or recovers from a fault of a store."""

from dataclasses import dataclass, field

from mosaik.primitives.hard_state import LogId
from mosaik.primitives.membership import Replica
from mosaik.primitives.position import Cursor


@dataclass(slots=True)
class RecoveryState:
    """What a replica knows about the unreadable entries at the end of its log (`GroupLog.suspect`).

    It is meaningful only while `Core.suspect` is set. Owned by `faults.corrupt_tail`.

    Attributes:
        tail_end: The highest position that the log may have reached before the corruption.
        ack_term: The tail's entries were acknowledged in this term or earlier.
        tail_voters: The voters that decided on every entry of the tail; empty if they are unknown.
        log_ends: The last log position of each voter that has campaigned in a later term.
    """

    tail_end: Cursor
    ack_term: int
    tail_voters: tuple[Replica, ...] = ()
    log_ends: dict[Replica, Cursor] = field(default_factory=dict[Replica, Cursor])


@dataclass(slots=True)
class AppliedState:
    """The last entry that this process applied before it reopened its store, which may have lost that entry.

    Owned by `faults.applied`.

    `entry` is that entry, and is set only until the entry is committed again. `members` are the other peers
    that were members as of that entry. `lacking` are the peers that have confirmed that they cannot read the
    entry, in reply to a status request with `nonce`. That is 0 if the store has not lost the entry.
    """

    entry: LogId | None = None
    members: frozenset[bytes] = frozenset()
    lacking: set[bytes] = field(default_factory=set[bytes])
    nonce: int = 0


@dataclass(slots=True)
class SyncFailureState:
    """Which members' stores have had a failed sync, and so may lose later writes in a power loss.

    See `SyncFailure`. `remedy` is the advice for the operator if this replica's store is untrusted, and
    otherwise empty. `peers` has each peer whose latest status says that theirs is, with the end of its log in
    that status. Owned by `faults.sync_failure`.
    """

    remedy: str = ""
    peers: dict[bytes, Cursor] = field(default_factory=dict[bytes, Cursor])


@dataclass(slots=True)
class LossCheck:
    """An ongoing check of whether a majority of the voters has lost its state.

    `restarted` has the members that kept their log in memory, and have come back without it. All peers were
    asked for a fresh status with `nonce`. The check is next evaluated at `decide_at`, in monotonic seconds.
    """

    restarted: frozenset[Replica]
    nonce: int
    decide_at: float


@dataclass(slots=True)
class StateLossState:
    """Whether a majority of the voters kept the log in memory and lost it. Owned by `faults.volatile`.

    Once `cluster_lost` is set, the loss is confirmed and this replica refuses writes. `is_suspected` means
    that the loss is likely but unproven, which is only reported. That flag is kept when the replica erases
    its state, because a replica that cannot join erases its state again and again.
    """

    check: LossCheck | None = None
    cluster_lost: bool = False
    is_suspected: bool = False

    def on_reset(self) -> None:
        self.check = None
        self.cluster_lost = False
