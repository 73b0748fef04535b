"""The global record of a run, from the viewpoint of an observer that sees every node.

Replicas cannot see the ledger. It only grows: whatever was once persisted, sent or committed stays
recorded, regardless of later crashes.
"""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import Any

from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.membership import (
    BootstrapProposal,
    Configuration,
    Replica,
    configuration_codec,
)
from tests.simulation.checks.release import Release
from tests.simulation.checks.violation import Property, Violation

__all__ = ["ClusterLedger", "LeaderRecord", "Ledger"]


@dataclass
class LeaderRecord:
    """The leader of one term, and its log.

    Attributes:
        generation: The leader's `MonitoredNode.generation`. A node that restarts must stop leading.
        log: The `(term, checksum)` of each entry, starting at index 1.
        elected_with: The length of the log at the election.
        bootstrapped: The index of the `BOOTSTRAPPED` entry, or 0.
        abandon: The index of the `ABANDON` entry, or 0.
    """

    replica: Replica
    generation: int
    log: list[tuple[int, int]]
    elected_with: int
    bootstrapped: int = 0
    abandon: int = 0

    def record(self, entry: Entry[Any]) -> None:
        """Record the index of a `BOOTSTRAPPED` or `ABANDON` entry."""
        if entry.kind is EntryKind.BOOTSTRAPPED:
            self.bootstrapped = entry.index
        elif entry.kind is EntryKind.ABANDON:
            self.abandon = entry.index


@dataclass
class ClusterLedger:
    """The record of one cluster.

    Attributes:
        committed: The committed entries, starting at index 1.
        commit_terms: The term in which each of these entries was first committed.
        checksums: The checksum of every entry ever seen, by `(index, term)`.
        leaders: The leader of each term.
        votes: By term: the candidate that each replica voted for.
        acked: By term: the highest index that each replica acknowledged.
        trusted_acked: The same, for acknowledgements from stores in which no sync had failed.
        awaited_members: How many durable members a restored cluster needs before its first new command.
            Two of them must vote, if two can.
            It is 0 once a configuration with that many is committed.
        proposal: The bootstrap proposal that created the cluster.
        accepted: The initial voters that have durably accepted the bootstrap proposal.
        bootstrapped: Whether the `BOOTSTRAPPED` entry is committed.
        dead: Whether an initial voter has declared that it can never accept the proposal.
        abandoned_for: Set when `ABANDON` is committed: the id of the cluster to join instead, or
            empty.
    """

    id: bytes
    committed: list[Entry[Any]] = field(default_factory=list[Entry[Any]])
    commit_terms: list[int] = field(default_factory=list[int])
    checksums: dict[tuple[int, int], int] = field(default_factory=dict[tuple[int, int], int])
    leaders: dict[int, LeaderRecord] = field(default_factory=dict[int, LeaderRecord])
    votes: dict[int, dict[Replica, Replica]] = field(
        default_factory=dict[int, dict[Replica, Replica]]
    )
    acked: dict[int, dict[Replica, int]] = field(default_factory=dict[int, dict[Replica, int]])
    trusted_acked: dict[int, dict[Replica, int]] = field(
        default_factory=dict[int, dict[Replica, int]]
    )
    awaited_members: int = 0
    accepted: set[Replica] = field(default_factory=set[Replica])
    proposal: BootstrapProposal | None = None
    bootstrapped: bool = False
    has_command: bool = False
    dead: bool = False
    abandoned_for: bytes | None = None

    @property
    def configuration(self) -> Configuration:
        """The newest committed configuration, or else the one that was proposed at the bootstrap."""
        for entry in reversed(self.committed):
            if entry.kind is EntryKind.CONFIG:
                return configuration_codec.decode(entry.payload)
        return self.proposal.initial_config if self.proposal is not None else Configuration()

    @property
    def name(self) -> str:
        """A short form of the cluster id, for messages."""
        return self.id[:3].hex()


class Ledger:
    """Everything that the checks have observed.

    Args:
        ignored: Properties that are not checked. Tests use this to show that a planted bug, which
            one property detects early, would later violate another.

    Attributes:
        clusters: The record of each cluster, by cluster id.
        incarnations: The highest incarnation of each `(peer, store)`.
        cluster_of: The cluster id of each replica.
        rolled_back: The replicas whose disk was rolled back. They may have lost what they
            acknowledged.
        releases: By peer: the code with which it has been started.
        counts: The coverage counters.
    """

    def __init__(self, ignored: frozenset[Property] = frozenset()) -> None:
        self.ignored = ignored
        self.clusters: dict[bytes, ClusterLedger] = {}
        self.incarnations: dict[tuple[bytes, bytes], int] = {}
        self.cluster_of: dict[Replica, bytes] = {}
        self.rolled_back: set[Replica] = set()
        self.releases = defaultdict[bytes, set[Release]](set)
        self.counts: Counter[str] = Counter()

    def cluster(self, cluster_id: bytes) -> ClusterLedger:
        """Return the record of a cluster, creating it on first use."""
        cluster = self.clusters.get(cluster_id)
        if cluster is None:
            cluster = self.clusters[cluster_id] = ClusterLedger(cluster_id)
        return cluster

    def require(self, condition: bool, which: Property, detail: str) -> None:
        """Raise a `Violation` unless the condition holds or the property is ignored."""
        if not condition:
            self.fail(which, detail)

    def fail(self, which: Property, detail: str) -> None:
        """Raise a `Violation` unless the property is ignored.

        Hot paths call this instead of `require`, to avoid formatting a message that is not needed.
        """
        if which not in self.ignored:
            raise Violation(which, detail)
