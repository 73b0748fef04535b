"""Raft's safety properties (thesis figure 3.2, §3.6, §4 and §6.4).

Each function checks one property at the earliest moment at which it can be violated, and raises
`Violation` if it is.
"""

from collections.abc import Iterable
from typing import Any

from mosaik.consensus.messages import (
    AppendEntriesReply,
    Envelope,
    RequestVote,
    RequestVoteReply,
    Vote,
)
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.hard_state import HardState, WriteBatch
from mosaik.primitives.membership import Configuration, Replica
from tests.simulation.checks.ledger import ClusterLedger, LeaderRecord, Ledger
from tests.simulation.checks.node import MonitoredNode
from tests.simulation.checks.violation import Property

__all__ = [
    "check_abandon_is_final",
    "check_bootstrap_first",
    "check_commit_quorum",
    "check_commit_rule",
    "check_election_quorum",
    "check_later_leaders",
    "check_leader_append_only",
    "check_leader_completeness",
    "check_log_matching",
    "check_one_change",
    "check_one_vote",
    "check_state_machine_safety",
    "check_truncation",
    "check_vote_is_durable",
    "has_trusted_copy",
    "on_append_reply",
    "on_vote_persisted",
    "on_vote_reply",
    "on_vote_request",
]


# -- elections --------------------------------------------------------------------------------------


def check_one_vote(
    ledger: Ledger, cluster: ClusterLedger, term: int, voter: Replica, candidate: Replica
) -> None:
    """Record a vote. A store votes for one candidate per term, across all its incarnations."""
    votes = cluster.votes.setdefault(term, {})
    votes.setdefault(voter, candidate)
    for other, chosen in votes.items():
        ledger.require(
            chosen == candidate or (other.peer, other.store) != (voter.peer, voter.store),
            Property.ONE_VOTE,
            f"{voter} voted for both {candidate} and {chosen} in term {term} of {cluster.name}",
        )


def check_vote_is_durable(
    ledger: Ledger, node: MonitoredNode, envelope: Envelope, candidate: Replica
) -> None:
    """Require that a vote is on disk before it is sent. This includes a candidate's own vote."""
    hard = node.store.hard_state
    body = envelope.body
    assert isinstance(body, RequestVote | RequestVoteReply)
    ledger.require(
        (hard.cluster_id, hard.term, hard.voted_for) == (envelope.cluster_id, body.term, candidate),
        Property.DURABLE_VOTE,
        f"{node.name} sent a vote for {candidate} in term {body.term}, but its disk has "
        f"term {hard.term} and a vote for {hard.voted_for}",
    )


def on_vote_reply(ledger: Ledger, node: MonitoredNode, envelope: Envelope, peer: bytes) -> None:
    """Check an outgoing vote."""
    body = envelope.body
    assert isinstance(body, RequestVoteReply)
    if body.pre_vote or body.vote is not Vote.GRANTED:
        return
    candidate = Replica(peer, envelope.target.store, envelope.target.incarnation)
    check_vote_is_durable(ledger, node, envelope, candidate)
    check_one_vote(
        ledger, ledger.cluster(envelope.cluster_id), body.term, envelope.sender, candidate
    )


def on_vote_request(ledger: Ledger, node: MonitoredNode, envelope: Envelope, _: bytes) -> None:
    """Check an outgoing vote request, which implies a vote for the sender."""
    body = envelope.body
    assert isinstance(body, RequestVote)
    if not body.pre_vote:
        check_vote_is_durable(ledger, node, envelope, envelope.sender)
        check_one_vote(
            ledger,
            ledger.cluster(envelope.cluster_id),
            body.term,
            envelope.sender,
            envelope.sender,
        )


def check_election_quorum(
    ledger: Ledger,
    cluster: ClusterLedger,
    node: MonitoredNode,
    term: int,
    configuration: Configuration,
) -> None:
    """Require that a leader has the votes of a majority of the configuration in its log."""
    me = node.replica
    votes = cluster.votes.get(term, {})
    granted = [voter for voter in configuration.voters if votes.get(voter) == me]
    ledger.require(
        len(granted) > len(configuration.voters) // 2,
        Property.ELECTION_QUORUM,
        f"{node.name} leads term {term} with {len(granted)} of {len(configuration.voters)} votes",
    )


def check_leader_completeness(
    ledger: Ledger,
    cluster: ClusterLedger,
    node: MonitoredNode,
    term: int,
    log: list[tuple[int, int]],
) -> None:
    """Require that a new leader has every entry that was committed in an earlier term."""
    needed = sum(1 for commit_term in cluster.commit_terms if commit_term < term)
    if not needed:
        return
    entry = cluster.committed[needed - 1]
    ledger.require(
        len(log) >= needed and log[needed - 1][1] == entry.checksum,
        Property.LEADER_COMPLETENESS,
        f"{node.name}, the leader of term {term}, lacks the committed entry {entry}",
    )


def check_later_leaders(
    ledger: Ledger, cluster: ClusterLedger, term: int, committed: Entry[Any]
) -> None:
    """Require that every known leader of a later term was elected with a newly committed entry."""
    for later, leader in cluster.leaders.items():
        if later <= term:
            continue
        long_enough = leader.elected_with >= committed.index
        same = long_enough and leader.log[committed.index - 1][1] == committed.checksum
        ledger.require(
            same,
            Property.LEADER_COMPLETENESS,
            f"{committed} was committed in term {term}, but the leader of term {later} "
            "was elected without it",
        )


# -- logs -------------------------------------------------------------------------------------------


def check_log_matching(
    ledger: Ledger, cluster: ClusterLedger, entries: Iterable[Entry[Any]]
) -> None:
    """Require that entries with the same index and term have the same checksum.

    Checksums are chained, so this also compares all preceding entries.
    """
    checksums = cluster.checksums
    for entry in entries:
        first = checksums.setdefault((entry.index, entry.term), entry.checksum)
        if first != entry.checksum:
            ledger.fail(
                Property.LOG_MATCHING,
                f"{entry} conflicts with an entry that has checksum {first:08x}",
            )


def check_leader_append_only(ledger: Ledger, node: MonitoredNode, leader: LeaderRecord) -> None:
    """Require that a leader never overwrites or deletes its entries."""
    length = len(leader.log)
    last = node.log.last_index
    if last < length or node.checksum(length) != leader.log[-1][1]:
        ledger.fail(
            Property.LEADER_APPEND_ONLY,
            f"{node.name} changed its log while leading: it had {length} entries and has {last}",
        )


def check_truncation(
    ledger: Ledger, cluster: ClusterLedger, node: MonitoredNode, batch: WriteBatch[Any]
) -> None:
    """Require that a write does not truncate a committed entry."""
    at = batch.truncate_from
    if at is None or at > len(cluster.committed):
        return
    stored = node.store.entry(at)
    ledger.require(
        stored is None or stored.checksum != cluster.committed[at - 1].checksum,
        Property.COMMIT_IS_FINAL,
        f"{node.name} truncates its log at {at}, but {stored} is committed",
    )


def on_append_reply(ledger: Ledger, node: MonitoredNode, envelope: Envelope, peer: bytes) -> None:
    """Require that an acknowledged entry is on the follower's disk and matches the leader's entry."""
    body = envelope.body
    assert isinstance(body, AppendEntriesReply)
    if not body.success or not body.match_index:
        return
    cluster = ledger.cluster(envelope.cluster_id)
    leader = cluster.leaders.get(body.term)
    stored = node.store.entry(body.match_index)
    if body.match_index <= min(node.store.last_pruned.index, len(cluster.committed)):
        stored = cluster.committed[body.match_index - 1]  # The snapshot on its disk covers it.
    same = (
        leader is not None
        and leader.replica.peer == peer
        and stored is not None
        and len(leader.log) >= body.match_index
        and leader.log[body.match_index - 1][1] == stored.checksum
    )
    if not same:
        ledger.fail(
            Property.DURABLE_ACK,
            f"{node.name} acknowledged index {body.match_index} in term {body.term}, but its "
            f"disk ends at {node.store.last} and has {stored} there",
        )
    if body.counted:
        acked = cluster.acked.setdefault(body.term, {})
        acked[envelope.sender] = max(acked.get(envelope.sender, 0), body.match_index)
        if node.store.is_trusted:
            cluster.trusted_acked.setdefault(body.term, {})[envelope.sender] = acked[
                envelope.sender
            ]


# -- commits ----------------------------------------------------------------------------------------


def check_state_machine_safety(
    ledger: Ledger, cluster: ClusterLedger, node: MonitoredNode, entry: Entry[Any]
) -> None:
    """Require that no two replicas commit different entries at the same index."""
    committed = cluster.committed[entry.index - 1]
    if committed.checksum != entry.checksum:
        ledger.fail(
            Property.STATE_MACHINE_SAFETY,
            f"{node.name} committed {entry}, but {committed} is committed at that index "
            f"in {cluster.name}",
        )


def check_commit_rule(ledger: Ledger, node: MonitoredNode, term: int, newest: Entry[Any]) -> None:
    """Require that a leader commits by counting replicas only for entries of its own term (thesis §3.6.2)."""
    ledger.require(
        newest.term == term,
        Property.COMMIT_RULE,
        f"{node.name} committed the older entry {newest} by counting replicas in term {term}",
    )


def check_commit_quorum(
    ledger: Ledger,
    cluster: ClusterLedger,
    node: MonitoredNode,
    term: int,
    newest: Entry[Any],
    configurations: tuple[Configuration, ...],
) -> None:
    """Require that a committed entry is on the disks of a majority, and on a trusted one.

    There must be a majority in the current configuration, and also in the one under which the entry was
    appended. A replica that lacks the newer configuration uses the older one to decide whether its
    corrupt tail was committed.

    Args:
        configurations: The configurations that were in effect during the committing step.
    """
    acked = cluster.acked.get(term, {})
    me = node.replica
    own = node.store.entry(newest.index)

    def has_majority(configuration: Configuration) -> bool:
        voters = configuration.voters
        copies = sum(1 for voter in voters if acked.get(voter, 0) >= newest.index)
        if me in voters and own is not None and own.checksum == newest.checksum:
            copies += 1
        return copies > len(voters) // 2

    at_append = node.configuration_at(newest.index)
    if not any(map(has_majority, configurations)) or (
        at_append is not None and not has_majority(at_append)
    ):
        ledger.fail(Property.COMMIT_QUORUM, f"{node.name} committed {newest} without a majority")
    voters = (voter for configuration in configurations for voter in configuration.voters)
    if not has_trusted_copy(cluster, node, term, newest.index, voters):
        ledger.fail(
            Property.TRUSTED_COPY, f"{node.name} committed {newest} on untrusted stores alone"
        )


def has_trusted_copy(
    cluster: ClusterLedger, node: MonitoredNode, term: int, index: int, voters: Iterable[Replica]
) -> bool:
    """Return whether a voter has stored the leader's log up to `index` while its store was trusted."""
    acked = cluster.trusted_acked.get(term, {})
    if node.store.is_trusted:
        acked = {**acked, node.replica: node.store.last}
    return any(acked.get(voter, 0) >= index for voter in voters)


def check_one_change(
    ledger: Ledger,
    cluster: ClusterLedger,
    node: MonitoredNode,
    change: tuple[int, Configuration],
    replaced: tuple[int, Configuration],
) -> None:
    """Require that a configuration change affects at most one replica and is appended at a safe time.

    The previous configuration must be committed, and so must an entry of the leader's own term
    (thesis §4.1, with the correction of 2015).
    """
    (index, new), (before_index, before) = change, replaced
    core = node.core
    assert core is not None
    commit = core.view.commit_index
    different = set(new.voters) ^ set(before.voters)
    peers = {m.replica.peer for m in new.members} ^ {m.replica.peer for m in before.members}
    own_term = commit > 0 and cluster.committed[commit - 1].term == core.view.term
    for condition, detail in (
        (len(different) <= 1, f"{len(different)} voters differ"),
        (len(peers) <= 1, f"{len(peers)} members differ"),
        (before_index <= commit, f"the configuration at {before_index} is not committed"),
        (own_term, "the leader has committed nothing in its own term"),
        (cluster.bootstrapped, "the cluster is not bootstrapped"),
        (cluster.abandoned_for is None, "the cluster is abandoned"),
    ):
        ledger.require(condition, Property.ONE_CHANGE, f"{node.name} at {index}: {detail}")


def on_vote_persisted(ledger: Ledger, node: MonitoredNode, hard: HardState) -> None:
    """Record a vote that was persisted, and require that it is the only one in its term."""
    if hard.voted_for is not None and hard.cluster_id:
        check_one_vote(
            ledger, ledger.cluster(hard.cluster_id), hard.term, node.replica, hard.voted_for
        )


# -- order of entries ------------------------------------------------------------------------------


def check_bootstrap_first(
    ledger: Ledger, node: MonitoredNode, commit: int, leader: LeaderRecord, entry: Entry[Any]
) -> None:
    """Require that commands and changes are appended only after `BOOTSTRAPPED` is committed.

    Until then, the bootstrap proposal may still fail.
    """
    if entry.index == 1 or entry.kind not in (EntryKind.COMMAND, EntryKind.CONFIG):
        return
    ledger.require(
        0 < leader.bootstrapped <= commit,
        Property.BOOTSTRAP_FIRST,
        f"{node.name} appended {entry} at commit index {commit}, with BOOTSTRAPPED at "
        f"{leader.bootstrapped}",
    )


def check_abandon_is_final(
    ledger: Ledger, node: MonitoredNode, leader: LeaderRecord, entry: Entry[Any]
) -> None:
    """Require that only no-op entries follow `ABANDON`. A command there would be lost."""
    ledger.require(
        entry.kind is EntryKind.NOOP or not leader.abandon,
        Property.ABANDON_IS_FINAL,
        f"{node.name} appended {entry} after the ABANDON at {leader.abandon}",
    )
