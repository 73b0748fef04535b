"""The properties that a simulation checks, and the exception that reports a violation."""

from enum import StrEnum

__all__ = ["Property", "Violation"]


class Property(StrEnum):
    """A property that a simulation checks. The value is the name that appears in reports.

    The list of properties in design/simulator.md is generated from the comments below.
    """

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

    # Durability, which means that a message depends only on state that is already on disk.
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
    #: No command is applied twice, and none after `Offline`. An acknowledged one is applied at the index
    #: that its caller got, unless it was fed and lost with its leader. The acknowledged commands of one
    #: member's application, or of one client, keep their order. A fed command takes effect only at the
    #: index that `feed` returned.
    ACKNOWLEDGED = "Acknowledged Means Committed"
    SESSION_RESULT_KEPT = "Session Keeps Undelivered Results"
    #: Whenever a replica applies or replays an entry with a key, it decides as the model does. A caller
    #: gets the model's result or error, and after a purge learns whether its command was rejected.
    LOG_DECIDES_KEYS = "Only the Log Decides about a Key"
    #: An entry that repeats a key from before a purge has no arguments, unless the key has expired.
    PURGED_STAYS_ERASED = "Repeat Logs No Purged Arguments"
    #: A strong query sees everything that was committed when it began.
    READ_LINEARIZABLE = "Linearizable Read"
    #: Whenever a replica would serve a read under its lease, even a paused one, nothing above that read's
    #: index is committed.
    LEASE_COVERS_COMMITS = "Read Lease Covers Every Commit"
    #: After the group has recovered, every call has ended.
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
    #: A leader appends a spec with other additions only if every member has run code with exactly those.
    ALL_MEMBERS_UPGRADED = "Activation Waits for Every Member"
    #: Only code that fits the spec runs commands. No spec removes a field, an argument, an attribute that
    #: has rows, an enum member that a row holds, or a command that a timer holds.
    VERSION_IN_FORCE = "Replicas Follow the Version in Force"
    #: A member stops with `GroupMismatch` only if it lacks the version in force, a recorded field or
    #: argument, an attribute that has rows, or the command of a timer. It may also stop if it both lacks an
    #: attribute and adds one.
    FITTING_CODE_RUNS = "Only Code That Does Not Fit Is Stopped"
    #: A default is recorded before a leader that has it runs a command. A sender relies only on a recorded
    #: one. Until it is in force, used or relied on, each leader replaces it with its own, or drops it. From
    #: then on it stays, unless its attribute is removed.
    RECORDED_DEFAULT = "Recorded Default Never Changes"

    # A `Machine`, whose commands run only on the leader.
    #: Each committed run saw the model's state before its index, and its entry's time, version and caller.
    #: Wherever a slice of commands ends, the tip's rows, timers, sessions, keys and revocations equal those
    #: that a replica has there.
    TIP = "Tip Equals the Applied State"
    #: Duplicates, known keys, gaps, revoked callers and timers that are not due do not run. Nor does a call
    #: if the spec or the leader's code lacks a part of it. Any other command runs, unless it is slow. A
    #: refusal leaves the idempotency key unused, and a retry by other code matches the key.
    ADMITTED_RUN = "Exactly the Admitted Commands Run"
    #: Every result, error, query, event and applied state is the model's, at the moment at which it is
    #: seen. A command that stores an addition before its spec is refused, and has no effect. Every release
    #: reads the recorded default where a row or a call leaves a value out. Code that lacks an enum member
    #: fails to read exactly the rows that hold it, and can delete them.
    COMMITTED_RUNS = "Only Committed Runs Are Seen"
    #: No snapshot ends between the entries of a migration.
    WHOLE_MIGRATION = "No Snapshot within a Migration"
    #: A task runs only if its command has succeeded and is committed. Its runs have one id, and no attempt
    #: starts twice.
    TASK_RUN = "Only Committed Tasks Run"
    #: Once a command that a task returned has succeeded, no other command of that task runs. One that has
    #: failed is replaced by no other. The same holds for its `on_failure`.
    TASK_RESULT = "Returned Command Is Applied Once"

    # Clients of a `KeyValue` group.
    #: The counter equals the confirmed increments plus those with an unknown outcome that were applied.
    COUNTER = "Counter Is Exact"
    #: A weak read reflects every revision that the client has read or written.
    MONOTONIC_READS = "Weak Reads Never Go Back"
    #: Each holder of a lock has a higher token than all before it.
    TOKENS_RISE = "Fencing Tokens Only Rise"
    #: When a client acquires a lock, no earlier holder considers its lease valid, not even a paused one.
    ONE_HOLDER = "One Holder at a Time"
    #: When a lease expires, its holder no longer considers it valid.
    HOLDER_STOPS_FIRST = "Holder Stops before Expiry"
    #: The TTL counts from the time at which the holder sent a confirmed renewal.
    LEASE_LASTS = "Lease Lasts Its TTL after Each Renewal"
    #: No lease expires until leaders have led for its TTL since its last renewal.
    TTL_NEEDS_LEADER = "Only Time under a Leader Counts"
    #: A watcher gets each event in order, or `Compacted` if the next one is no longer kept.
    WATCH = "Watcher Sees Every Event Once"

    # Checked at all times.
    LOADED_READ = "Weak Read Sees a Loaded State"
    JUSTIFIED_STOP = "Replica Stops Only If It Must"
    NO_BUG_REPORTED = "No Internal Error"

    # Checked at the end of a run.
    #: The history of each key is linearizable. With `--coordination`, it must also pass
    #: `assert_not_vacuous` in 80% of the seeds.
    LINEARIZABLE = "Linearizable"
    WEAK_READ = "Weak Read Returns a Committed State"
    #: Replicas have equal rows and sessions at equal indices, also after a restore.
    MACHINES_EQUAL = "All State Machines Equal"
    STOPS_ON_QUORUM_LOSS = "Writes Stop after Quorum Loss"
    #: After the faults, every member commits, every client can read, and every lease that is not renewed
    #: expires. In a `Machine`, version 3 comes into force, every timer fires, and the returned command of
    #: every task is applied. Once every member runs all additions, they are recorded. With `auto_upgrade`,
    #: that takes no call of `upgrade()`.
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
