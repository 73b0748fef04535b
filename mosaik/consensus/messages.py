"""What replicas say to each other. The meaning of each message is in ``docs/explanation/membership.md`` and in
Ongaro's thesis, whose names these are.

Every message travels in an `Envelope` that names the history it is about and the exact replica it is
for. Terms of different histories are not comparable, so a receiver looks at nothing else first.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated, Final, NamedTuple

import msgspec

from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.membership import BootstrapProposal, Member, Replica
from mosaik.primitives.position import Count, Cursor

__all__ = [
    "NOT_A_MEMBER",
    "AbandonedNotice",
    "AppendEntries",
    "AppendEntriesReply",
    "Body",
    "CommandStatus",
    "ClusterInfo",
    "Envelope",
    "InstallSnapshot",
    "JoinReply",
    "JoinRequest",
    "LeaveReply",
    "LeaveRequest",
    "Phase",
    "BootstrapRequest",
    "BootstrapReply",
    "BootstrapVerdict",
    "ReadIndex",
    "ReadIndexReply",
    "RolledBack",
    "InstallSnapshotReply",
    "Status",
    "TimeoutNow",
    "Vote",
    "RequestVoteReply",
    "RequestVote",
    "envelope_codec",
]


#: The id of a history, where none other will do: an empty one would sort below all others.
ClusterId = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]


class Phase(IntEnum):
    """Where a replica stands towards histories."""

    UNINITIALIZED = 0
    BOOTSTRAPPING = 1
    MEMBER = 2


class CommandStatus(IntEnum):
    """Whether a history holds client commands: none, only uncommitted ones, or committed ones."""

    NONE = 0
    UNCOMMITTED = 1
    COMMITTED = 2


class Vote(IntEnum):
    """A voter's answer. ``ABSTAINED`` says why it could not grant; it counts as a refusal."""

    DENIED = 0
    GRANTED = 1
    ABSTAINED = 2


class Body(msgspec.Struct, frozen=True, array_like=True, tag=True, gc=False):
    """The base of every message."""


class Status(Body, frozen=True, tag=1):
    """What a replica says of itself: at bonding, on change, and with each refusal.

    ``bootstrapped`` means that the founding is committed, as far as this replica knows. ``asks`` is a nonce that
    the receiver sends back as ``echo``: its status is then newer than the question. ``quarantined`` says
    that the replica takes no part any more. ``damaged`` is the first index of a damaged tail, which ends at
    ``last``; 0 without one. ``bootstrap_expect`` is the replica's own setting. ``departed`` are the members
    that said goodbye and have not connected since.
    """

    phase: Phase
    term: Count
    last: Cursor
    bootstrapped: bool
    has_commands: bool
    leader: Replica | None
    observer: bool
    volatile: bool
    reluctance: int
    member: bool
    abandoned: tuple[tuple[bytes, bytes], ...] = ()
    lost: bool = False
    nonce: int = 0
    echo: int = 0
    quarantined: bool = False
    first_corrupt: Count = 0
    bootstrap_expect: Count = 1
    departed: tuple[Replica, ...] = ()


class BootstrapRequest(Body, frozen=True, tag=2):
    """Asks a founder to accept an attempt, or to say that it never will."""

    proposal: BootstrapProposal
    cancel: bool = False


class BootstrapVerdict(IntEnum):
    """A founder's answer to a proposal: ``DEAD`` is a proof, ``BUSY`` decides nothing."""

    ACCEPTED = 0
    REJECTED = 1
    ABANDONED = 2
    BUSY = 3


class BootstrapReply(Body, frozen=True, tag=3):
    """A founder's answer; ``ACCEPTED`` is its vote for the proposer in term 1 as well."""

    cluster_id: ClusterId
    verdict: BootstrapVerdict
    successor: bytes = b""


class RequestVote(Body, frozen=True, tag=4):
    """RequestVote (§3.4), or a pre-vote (§9.6) that changes nobody's term.

    ``forced`` marks a candidate told to stand by its leader: leader stickiness does not apply (§3.10).
    ``led`` is the last term that this process has led, and so holds whole; 0 if there is none.
    """

    term: Count
    last: Cursor
    pre_vote: bool = False
    forced: bool = False
    last_led_term: Count = 0


class RequestVoteReply(Body, frozen=True, tag=5):
    """A voter's answer. A granted pre-vote speaks of the term asked about, all else of the voter's.

    ``wall_ms`` is the voter's wall clock, see `mosaik.consensus.state.log_time`.
    """

    term: Count
    vote: Vote
    pre_vote: bool = False
    reason: str = ""
    wall_ms: Count = 0


class AppendEntries(Body, frozen=True, tag=6):
    """AppendEntries (§3.5). ``entries`` is the concatenation of sealed entries.

    ``round`` echoes in the reply, so that a leader knows which of its rounds a follower confirmed
    (check-quorum §6.2, ReadIndex §6.4). ``time_ms`` is the leader's log time.
    """

    term: Count
    prev_log: LogId
    entries: bytes
    leader_commit: Count
    round: Count
    acked_positions: tuple[tuple[Replica, Cursor], ...] = ()
    time_ms: Count = 0


class AppendEntriesReply(Body, frozen=True, tag=7):
    """``match`` is durable at the follower. After a refusal ``hint`` is where to try next.

    A replica with a suspect tail is sent entries like any other, but what it holds is not ``counted``.
    ``wall_ms`` is the follower's wall clock; a refusal carries none.
    """

    term: Count
    success: bool
    match_index: Count
    round: Count
    hint: Cursor = Cursor()
    counted: bool = True
    wall_ms: Count = 0


class InstallSnapshot(Body, frozen=True, tag=8):
    """One chunk of a snapshot (§5). The state transfer that sends it is not built yet."""

    term: Count
    last_pruned: LogId
    offset: Count
    data: bytes
    done: bool


class InstallSnapshotReply(Body, frozen=True, tag=9):
    """How much of a snapshot has arrived."""

    term: Count
    offset: Count


class TimeoutNow(Body, frozen=True, tag=10):
    """Stand for election at once (§3.10)."""

    term: Count


class ReadIndex(Body, frozen=True, tag=11):
    """Asks the leader for an index at which a read is linearizable (§6.4)."""

    nonce: int


class ReadIndexReply(Body, frozen=True, tag=12):
    """``index`` 0 means: not the leader; try the hint."""

    nonce: int
    index: Count
    leader: Replica | None = None


class ClusterInfo(Body, frozen=True, tag=13):
    """From a leader to the leader of another history. ``confirmed``: by a quorum, just now.
    ``volatile``: the kind of its group."""

    cluster_id: ClusterId
    term: Count
    bootstrapped: bool
    confirmed: bool
    commands: CommandStatus
    volatile: bool = False


class JoinRequest(Body, frozen=True, tag=14):
    """A replica bound to this history asks to be a learner in it."""

    member: Member


#: The reason of a `JoinReply` that a leader sends unasked to a replica that it has removed.
NOT_A_MEMBER: Final = "not a member"


class JoinReply(Body, frozen=True, tag=15):
    """``index`` of the configuration entry that admits; 0 with a hint or a reason."""

    index: Count
    leader: Replica | None = None
    reason: str = ""


class LeaveRequest(Body, frozen=True, tag=16):
    """Asks the leader to remove a replica, the sender or a third one."""

    replica: Replica


class LeaveReply(Body, frozen=True, tag=17):
    """``index`` of the configuration entry without ``replica``; 0 with a hint or a reason."""

    replica: Replica
    index: Count
    leader: Replica | None = None
    reason: str = ""


class RolledBack(Body, frozen=True, tag=18):
    """Tells a replica that its store claims less than it once showed: what it acknowledged, and its life."""

    acked: Cursor
    incarnation: Count


class AbandonedNotice(Body, frozen=True, tag=19):
    """``cluster_id`` was dissolved; ``into`` names where its members go, empty for nowhere."""

    cluster_id: ClusterId
    successor: bytes


AnyBody = (
    Status
    | BootstrapRequest
    | BootstrapReply
    | RequestVote
    | RequestVoteReply
    | AppendEntries
    | AppendEntriesReply
    | InstallSnapshot
    | InstallSnapshotReply
    | TimeoutNow
    | ReadIndex
    | ReadIndexReply
    | ClusterInfo
    | JoinRequest
    | JoinReply
    | LeaveRequest
    | LeaveReply
    | RolledBack
    | AbandonedNotice
)


class Target(NamedTuple):
    """The store and life a message is for; empty for whoever this peer is now."""

    store: bytes
    incarnation: Count


class Envelope(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A message between two replicas of one group.

    Attributes:
        history: the history it speaks of; empty when the sender is pristine.
        sender: who says it; ``sender.peer`` must be the link's authenticated peer.
        target: whom it is for.
        body: what is said.
    """

    cluster_id: bytes
    sender: Replica
    target: Target
    body: AnyBody


#: How large an encoded envelope may be: one entry of the largest size, or a window of small ones.
MAX_ENVELOPE: Final = 18 * 1024 * 1024

envelope_codec: Codec[Envelope] = Codec(Envelope, limit=MAX_ENVELOPE)
