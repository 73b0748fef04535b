"""The properties that a simulation checks, and the exception that reports a violation."""

from __future__ import annotations

from enum import StrEnum

__all__ = ["Property", "Violation"]


class Property(StrEnum):
    """A property that a simulation checks. The value is the name that appears in reports."""

    # Raft (thesis figure 3.2), and the observable steps of its safety proof.
    ELECTION_SAFETY = "Election Safety"
    ELECTION_QUORUM = "Election Quorum"
    ONE_VOTE = "One Vote per Term"
    LEADER_APPEND_ONLY = "Leader Append-Only"
    LOG_MATCHING = "Log Matching"
    LEADER_COMPLETENESS = "Leader Completeness"
    STATE_MACHINE_SAFETY = "State Machine Safety"
    COMMIT_QUORUM = "Commit Quorum"
    COMMIT_RULE = "Current-Term Commit Rule"
    COMMIT_IS_FINAL = "Committed Entries Are Never Truncated"

    # Durability: a message depends only on state that is already on disk.
    DURABLE_VOTE = "Vote Persisted before Send"
    DURABLE_TERM = "Term Persisted before Send"
    DURABLE_ACK = "Entries Persisted before Acknowledgement"
    DURABLE_ACCEPT = "Bootstrap Decision Persisted before Send"
    TRUSTED_COPY = "Committed Entry Has a Trusted Copy"
    STORE_CONTRACT = "Storage Contract"

    # Snapshots and log compaction (thesis chapter 5).
    SNAPSHOT_IS_COMMITTED = "Snapshot Equals the Committed Prefix"
    SNAPSHOT_METADATA = "Snapshot Keeps the Control Entries"
    PRUNED_IS_COVERED = "Snapshot Covers All Pruned Entries"
    DURABLE_SNAPSHOT = "Snapshot Persisted before Pruning"

    # Guarantees to clients.
    ACKNOWLEDGED = "Acknowledged Means Committed"
    SESSION_RESULT_KEPT = "Session Keeps Undelivered Results"
    LOG_DECIDES_KEYS = "Only the Log Decides about a Key"
    PURGED_STAYS_ERASED = "Repeat Logs No Purged Arguments"
    READ_LINEARIZABLE = "Linearizable Read"
    LEASE_COVERS_COMMITS = "Read Lease Covers Every Commit"
    ANSWERED = "Every Request Is Answered Once"
    CONFIRMED_CHANGE = "Confirmed Change Has Taken Effect"

    # Membership, bootstrap and the merging of clusters.
    LATEST_CONFIGURATION = "Latest Configuration Is in Force"
    RESTORED_WAITS = "Restored Cluster Waits for Its Members"
    ONE_CHANGE = "One Change at a Time"
    SAFE_REMOVAL = "Removal Leaves a Working Quorum"
    DURABLE_VOTERS = "Only Durable Replicas Vote in a Durable Group"
    BOOTSTRAP_FIRST = "Bootstrap Commits before Commands and Changes"
    ABANDON_IS_FINAL = "Only No-Ops Follow Abandon"
    UNANIMOUS_BOOTSTRAP = "Unanimous Bootstrap"
    ONE_CLUSTER = "One Cluster per Incarnation"
    INCARNATION_INCREASES = "Incarnation Never Decreases"
    SAFE_INCARNATION_END = "Replica Resets Only When Safe"
    DISJOINT_CLUSTERS = "Clusters Share No Initial Voter"
    ONE_LIST_ONE_CLUSTER = "Nodes with One List Create One Cluster"
    DEAD_PROPOSAL = "Dead Proposal Never Bootstraps"
    ABANDONED_IS_EMPTY = "Abandoned Cluster Has No Commands"
    NO_ABANDON_CYCLE = "No Cycle of Abandoned Clusters"

    # Rolling upgrades.
    ALL_MEMBERS_UPGRADED = "Activation Waits for Every Member"
    VERSION_IN_FORCE = "Replicas Follow the Version in Force"
    FITTING_CODE_RUNS = "Only Code That Does Not Fit Is Stopped"
    RECORDED_DEFAULT = "Recorded Default Never Changes"

    # A `Machine`, whose commands run only on the leader.
    TIP = "Tip Equals the Applied State"
    ADMITTED_RUN = "Exactly the Admitted Commands Run"
    COMMITTED_RUNS = "Only Committed Runs Are Seen"
    WHOLE_MIGRATION = "No Snapshot within a Migration"
    TASK_RUN = "Only Committed Tasks Run"
    TASK_RESULT = "Returned Command Is Applied Once"

    # Clients of a `KeyValue` group.
    COUNTER = "Counter Is Exact"
    MONOTONIC_READS = "Weak Reads Never Go Back"
    TOKENS_RISE = "Fencing Tokens Only Rise"
    ONE_HOLDER = "One Holder at a Time"
    HOLDER_STOPS_FIRST = "Holder Stops before Expiry"
    LEASE_LASTS = "Lease Lasts Its TTL after Each Renewal"
    TTL_NEEDS_LEADER = "Only Time under a Leader Counts"
    WATCH = "Watcher Sees Every Event Once"

    # Checked at all times.
    LOADED_READ = "Weak Read Sees a Loaded State"
    JUSTIFIED_STOP = "Replica Stops Only If It Must"
    NO_BUG_REPORTED = "No Internal Error"

    # Checked at the end of a run.
    LINEARIZABLE = "Linearizable"
    WEAK_READ = "Weak Read Returns a Committed State"
    MACHINES_EQUAL = "All State Machines Equal"
    STOPS_ON_QUORUM_LOSS = "Writes Stop after Quorum Loss"
    LIVENESS = "Liveness"


class Violation(AssertionError):
    """A property does not hold.

    Attributes:
        property: The violated property.
        detail: What was observed.
    """

    def __init__(self, which: Property, detail: str) -> None:
        super().__init__(f"{which.value}: {detail}")
        self.property = which
        self.detail = detail

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.property, self.detail), self.__dict__
