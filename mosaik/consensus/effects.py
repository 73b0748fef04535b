"""The outputs of `Consensus.step`: writes, messages and results for the driver, its caller, to carry out.

The driver does all I/O, and makes no protocol decisions itself.
"""

from enum import StrEnum
from typing import Any, Final

import msgspec

from mosaik.consensus.messages import Envelope
from mosaik.primitives.hard_state import SnapshotRef, WriteBatch
from mosaik.primitives.membership import Configuration, Replica, Timeouts

#: The reason with which a `Leave` is refused if it would end the cluster by accident.
LAST_VOTER: Final = "it is the last voter"


class Persist(msgspec.Struct, frozen=True, gc=False):
    """A request that the driver write a batch durably, and then pass `Persisted` to the next step.

    If the store is full, the driver passes `WriteRefused` instead. At most one write is in progress at a
    time.
    """

    sequence: int
    batch: WriteBatch[Any]


class Outgoing(msgspec.Struct, frozen=True, gc=False):
    """A message to send over the connection to `peer`. It is dropped if that peer is not connected."""

    peer: bytes
    envelope: Envelope


class Fetch(msgspec.Struct, frozen=True, gc=False):
    """A request that the driver read the log entries `first` to `last` from the store, up to `limit` bytes.

    The driver passes them to a later step as `Fetched`.
    """

    first: int
    last: int
    limit: int


class DownloadSnapshot(msgspec.Struct, frozen=True):
    """A request that the driver copy a snapshot from `peer`, and then pass `SnapshotReceived` to a step.

    It is repeated whenever the leader offers its snapshot. The driver finishes a download in progress even if
    a newer snapshot is offered, or else a replica might never catch up under steady writes.
    """

    peer: bytes
    snapshot: SnapshotRef


class Accepted(msgspec.Struct, frozen=True, gc=False):
    """The result of a `Submit`: `count` commands were appended in `term`, starting at index `first`.

    They are not committed yet. If an entry of another term is committed at a command's index, that
    command was certainly not applied.
    """

    token: int
    first: int
    term: int
    count: int


class Refused(msgspec.Struct, frozen=True, gc=False):
    """The result of a request that was certainly not carried out. It may be retried at `leader`, if known."""

    token: int
    leader: Replica | None
    reason: str


class ReadReady(msgspec.Struct, frozen=True, gc=False):
    """The result of a `ReadRequest`: the read is linearizable once the log is applied up to `index`."""

    token: int
    index: int


class Done(msgspec.Struct, frozen=True, gc=False):
    """The result of a `TransferLeadership` or `Leave` that has taken effect."""

    token: int


class EventKind(StrEnum):
    """The kinds of events that are reported to the operator and the application."""

    BOOTSTRAPPED = "bootstrapped"
    JOINED = "joined"
    LEFT = "left"
    CONFIGURATION = "configuration"
    QUORUM_LOST = "quorum lost"
    QUORUM_RESTORED = "quorum restored"
    ABANDONED = "abandoned"
    DIVERGENT_CLUSTER = "divergent cluster"
    CLUSTER_LOST = "cluster lost"
    STORE_ROLLED_BACK = "store rolled back"
    QUARANTINED = "quarantined"
    SUSPECT_TAIL = "suspect tail"
    NEVER_VOTES = "never votes"
    VOLATILE_GROUP = "volatile group"
    AWAITING_MEMBERS = "awaiting members"
    CLOCK_JUMP = "clock jump"
    BUG = "bug"


class Event(msgspec.Struct, frozen=True, gc=False):
    """An event for a log line, a metric or a `when()` condition."""

    kind: EventKind
    detail: str = ""


class BootstrapProgress(msgspec.Struct, frozen=True):
    """What a replica that belongs to no cluster yet is waiting for before it creates one.

    Attributes:
        candidates: The number of replicas that could be initial voters, including this one.
        expected: The largest number of candidates that a node without a log waits for.
        may_join: A connected peer has a log, or has not yet said whether it has one.
        mixed: Both durable and in-memory replicas are present. Only the durable ones can be initial voters.
        is_own: This replica itself asks for `expected`, and not only a peer.
        unanswered: How many more of the nodes that this node lists must answer.
        waiting_peers: The other candidates that still wait for nodes which they list.
    """

    candidates: int
    expected: int
    may_join: bool
    mixed: bool = False
    is_own: bool = True
    unanswered: int = 0
    waiting_peers: tuple[bytes, ...] = ()

    @property
    def lacks_nodes(self) -> bool:
        """True until every node that the bootstrap needs is present."""
        return self.candidates < self.expected or bool(self.unanswered or self.waiting_peers)


class View(msgspec.Struct, frozen=True, kw_only=True):
    """The observable state of a replica after a step.

    Attributes:
        applicable_index: The highest index that is committed and durable here, and so may be
            applied.
        held_index: At the leader, a quorum stores the entries up to here. Those above `commit_index` wait
            for a read lease.
        cluster_id: The cluster that the replica belongs to; empty if it has none yet.
        bootstrapped: The entry that creates the cluster is committed, so it may accept commands.
        online: This replica is the leader, or follows a leader whose log matches its own.
        configuration: The newest configuration in the log, committed or not.
        lost: A majority of the voters kept the log in memory and lost it. Writes are refused.
        quarantined: This store was rolled back and no longer takes part.
        catch_up_index: An index that covers everything committed when this replica first heard from
            the current leader; 0 until it is known.
        is_voter: This replica is a voter in the newest configuration known to be committed.
        snapshot: The snapshot that is durably recorded in this replica's log. After the replica has erased
            its state, this is the previous cluster's snapshot until that write is durable.
        pruned_index: The last index that is durably pruned from this cluster's log. A state machine that has
            applied less must be restored from `snapshot`.
        timeouts: The timeouts in force; None if they are the declared ones.
        suspect_index: The last index of the unreadable entries at the end of the log; 0 if there are none.
        awaits_vote: The leader will give this replica a vote or a dead voter's place; see
            `membership.succession`.
        suspects_loss: A majority has probably restarted under new identities; see `faults.volatile`.
        fenced: The index at which this replica's state differed from the majority's, or 0; see
            `HardState.fenced`.
    """

    term: int
    leader: Replica | None
    is_leader: bool
    commit_index: int
    applicable_index: int
    last_index: int
    cluster_id: bytes
    bootstrapped: bool
    online: bool
    configuration: Configuration
    role: str
    last_term: int = 0
    held_index: int = 0
    lost: bool = False
    quarantined: bool = False
    catch_up_index: int = 0
    is_voter: bool = False
    bootstrap_progress: BootstrapProgress | None = None
    snapshot: SnapshotRef | None = None
    pruned_index: int = 0
    timeouts: Timeouts | None = None
    suspect_index: int = 0
    fenced: int = 0
    awaits_vote: bool = False
    suspects_loss: bool = False


class Effects(msgspec.Struct, kw_only=True):
    """What the driver must do after a step.

    Attributes:
        send: Messages to send now, in order. Messages that depend on a write are returned by a
            later step.
        deadline: The latest monotonic time, in seconds, for the next step, even without inputs.
        reset_machine: The replica has erased its log. The state machine must start again from
            empty.
        is_routine: The step only replicated entries or served reads. Only the indices of the `View` can have
            changed: `commit_index`, `applicable_index`, `held_index` and `last_index`.
    """

    write: Persist | None = None
    send: list[Outgoing] = []
    fetch: list[Fetch] = []
    download: DownloadSnapshot | None = None
    results: list[Accepted | Refused | ReadReady | Done] = []
    events: list[Event] = []
    deadline: float = 0.0
    reset_machine: bool = False
    is_routine: bool = False
