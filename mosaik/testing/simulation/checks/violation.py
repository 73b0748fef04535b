"""What a simulation may find, by name."""

from __future__ import annotations

from enum import StrEnum

__all__ = ["Property", "Violation"]


class Property(StrEnum):
    """The rules that are checked after every step; thesis figure 3.2 and ``docs/explanation/membership.md``."""

    # Raft's own, and the steps of its proof that can be seen from outside.
    ELECTION_SAFETY = "Election Safety"
    ELECTION_QUORUM = "Election Quorum"
    ONE_VOTE = "One Vote per Term"
    LEADER_APPEND_ONLY = "Leader Append-Only"
    LOG_MATCHING = "Log Matching"
    LEADER_COMPLETENESS = "Leader Completeness"
    STATE_MACHINE_SAFETY = "State Machine Safety"
    COMMIT_QUORUM = "Commit Quorum"
    COMMIT_RULE = "Current-Term Commit Rule"
    COMMIT_IS_FINAL = "Committed Entries Stay"
    # What is said rests on what is durable.
    DURABLE_VOTE = "Durable before Spoken: Vote"
    DURABLE_TERM = "Durable before Spoken: Term"
    DURABLE_ACK = "Durable before Spoken: Acknowledgement"
    DURABLE_ACCEPT = "Durable before Spoken: Acceptance"
    STORE_CONTRACT = "Storage Contract"
    # What callers are told.
    ACKNOWLEDGED = "Acknowledged Means Committed"
    SESSION_RESULT_KEPT = "An Answer is Kept until it is Had"
    READ_LINEARIZABLE = "Linearizable Read"
    ANSWERED = "Every Request is Answered Once"
    CONFIRMED_CHANGE = "What is Said to be Done is Done"
    # Membership.
    ONE_CHANGE = "One Change at a Time"
    DURABLE_VOTERS = "Only Durable Replicas Vote in a Durable Group"
    BOOTSTRAP_FIRST = "Commands and Changes Follow a Committed Founding"
    ABANDON_IS_FINAL = "Nothing Follows a Dissolve"
    UNANIMOUS_BOOTSTRAP = "Founded by All"
    ONE_CLUSTER = "One History per Life"
    INCARNATION_INCREASES = "Life Never Goes Back"
    SAFE_INCARNATION_END = "A Life Ends Lawfully"
    DISJOINT_CLUSTERS = "S3: Two Histories Share no Store"
    DEAD_PROPOSAL = "Lemma: Dead is Never Founded"
    ABANDONED_IS_EMPTY = "S4: Dissolved Holds no Command"
    NO_ABANDON_CYCLE = "S4: No Cycle of Dissolved"
    NO_BUG_REPORTED = "The Core Reports no Bug"
    LINEARIZABLE = "Linearizable"
    WEAK_READ = "A Weak Read Saw Some Committed State"
    MACHINES_EQUAL = "All Machines Equal"
    STOPS_ON_QUORUM_LOSS = "What Cannot be Kept is Refused"
    LIVENESS = "Live Again after the Faults"


class Violation(AssertionError):
    """A rule was broken.

    Attributes:
        property: which.
        detail: how.
    """

    def __init__(self, which: Property, detail: str) -> None:
        super().__init__(f"{which.value}: {detail}")
        self.property = which
        self.detail = detail

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.property, self.detail), self.__dict__
