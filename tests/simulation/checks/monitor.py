"""Run the applicable checks after each consensus step and around each disk write.

The checks are incremental. Comparing complete logs after every step would be too slow.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from mosaik.consensus import Effects, EventKind, View
from mosaik.consensus.messages import (
    AppendEntriesReply,
    BootstrapReply,
    BootstrapRequest,
    Envelope,
    RequestVote,
    RequestVoteReply,
)
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.hard_state import LogId, WriteBatch
from mosaik.primitives.membership import Configuration, configuration_codec
from tests.simulation.checks import membership, raft, snapshot, versions
from tests.simulation.checks.ledger import ClusterLedger, LeaderRecord, Ledger
from tests.simulation.checks.node import MonitoredNode
from tests.simulation.checks.violation import Property

__all__ = ["after_step", "after_write", "before_write", "log_entries"]

_MESSAGE_CHECKS: Final[dict[type, Callable[[Ledger, MonitoredNode, Envelope, bytes], None]]] = {
    RequestVoteReply: raft.on_vote_reply,
    RequestVote: raft.on_vote_request,
    AppendEntriesReply: raft.on_append_reply,
    BootstrapRequest: membership.on_bootstrap_request,
    BootstrapReply: membership.on_bootstrap_reply,
}


def before_write(ledger: Ledger, node: MonitoredNode, batch: WriteBatch[Any]) -> None:
    """Check a batch that is about to be persisted."""
    if batch.truncate_from is not None and batch.reset_to is None:
        cluster = ledger.cluster(node.store.hard_state.cluster_id)
        raft.check_truncation(ledger, cluster, node, batch)
        if batch.truncate_from <= node.store.last:
            ledger.counts["truncations"] += 1
    if batch.reset_to is not None and batch.reset_to.index:
        snapshot.check_install(ledger, node, batch)


def after_write(ledger: Ledger, node: MonitoredNode, batch: WriteBatch[Any]) -> None:
    """Check a batch that has just been persisted."""
    hard_state = node.store.hard_state
    if batch.hard_state is not None:
        membership.on_hard_state_persisted(ledger, node, hard_state)
        raft.on_vote_persisted(ledger, node, hard_state)
    if batch.entries:
        raft.check_log_matching(ledger, ledger.cluster(hard_state.cluster_id), batch.entries)
    if batch.snapshot is not None:
        snapshot.check_recorded(ledger, node)
        versions.check_outside_migration(
            ledger, hard_state.cluster_id, batch.snapshot.last_included.index
        )
        ledger.counts["snapshots" if batch.reset_to is None else "installs"] += 1
    if batch.prune_to is not None:
        ledger.counts["prunes"] += 1
    if (batch.snapshot, batch.prune_to, batch.reset_to) != (None, None, None):
        snapshot.check_pruned_is_covered(ledger, node)


def after_step(ledger: Ledger, node: MonitoredNode, effects: Effects, before: View) -> View:
    """Check one step of a core, and return the core's view after it.

    Args:
        before: The view before the step.
    """
    core = node.core
    assert core is not None
    view = core.view
    if effects.reset_machine and before.is_leader:
        _on_leader_reset(ledger, node, before)
    if view.cluster_id != node.cluster_id or effects.reset_machine:
        node.cluster_id, node.commit = view.cluster_id, 0
    if node.log.last_pruned.index:
        cluster = ledger.cluster(view.cluster_id)
        snapshot.check_is_committed(ledger, cluster, node, node.log.last_pruned)
    _check_configuration(ledger, node, view)
    leader = _leader_term(ledger, node, view) if view.is_leader else None
    if view.commit_index > node.commit:
        configurations = (before.configuration, view.configuration)
        entries = log_entries(ledger, node, node.commit + 1, view.commit_index)
        _on_commit_advanced(ledger, node, view, entries, configurations)
    if leader is not None and view.last_index > len(leader.log):
        _on_leader_appended(ledger, node, leader)
    for outgoing in effects.send:
        envelope = outgoing.envelope
        membership.check_identity_is_durable(ledger, node, envelope)
        check = _MESSAGE_CHECKS.get(type(envelope.body))
        if check is not None:
            check(ledger, node, envelope, outgoing.peer)
    for event in effects.events:
        ledger.require(
            event.kind is not EventKind.BUG,
            Property.NO_BUG_REPORTED,
            f"{node.name} reported a bug: {event.detail}",
        )
    return view


def log_entries(ledger: Ledger, node: MonitoredNode, first: int, last: int) -> list[Entry[Any]]:
    """Return entries of a running node's log. The committed ones stand in for those that it has pruned."""
    pruned = node.log.last_pruned.index
    if first > pruned:
        return node.entries(first, last)
    committed = ledger.cluster(node.cluster_id).committed
    return committed[first - 1 : min(last, pruned)] + node.entries(pruned + 1, last)


def _check_configuration(ledger: Ledger, node: MonitoredNode, view: View) -> None:
    """Require that a replica uses the last configuration in its log or snapshot (thesis §4.1).

    A store records only where its two newest configurations are. A replica that has lost both in a
    suspect tail uses none until a leader has repaired them.
    """
    (end, expected), log = node.configured, node.log
    if log.last != end:
        is_kept = log.last_pruned.index <= end.index <= log.last.index
        if not is_kept or node.checksum(end.index) != end.checksum:
            end, expected = LogId(), Configuration()  # The log has not merely grown.
        for entry in reversed(log_entries(ledger, node, end.index + 1, log.last.index)):
            if entry.kind is EntryKind.CONFIG:
                expected = configuration_codec.decode(entry.payload)
                break
    if view.configuration is expected or view.configuration == expected:
        expected = view.configuration  # The next step then need not compare the contents.
    elif view.configuration.members or not view.suspect_index:
        ledger.fail(
            Property.LATEST_CONFIGURATION,
            f"{node.name} uses {view.configuration}, but its log has {expected}",
        )
    node.configured = log.last, expected


def _leader_term(ledger: Ledger, node: MonitoredNode, view: View) -> LeaderRecord | None:
    """Return the record of the term that the node claims to lead.

    Return None until its term and vote are on disk. Before that it sends nothing, and a crash would
    undo the election.
    """
    hard_state = node.store.hard_state
    if (hard_state.cluster_id, hard_state.term, hard_state.voted_for) != (
        view.cluster_id,
        view.term,
        node.replica,
    ):
        return None
    cluster = ledger.cluster(view.cluster_id)
    leader = cluster.leaders.get(view.term)
    if leader is None:
        return _on_elected(ledger, cluster, node, view)
    ledger.require(
        (leader.replica, leader.generation) == (node.replica, node.generation),
        Property.ELECTION_SAFETY,
        f"{node.name} and {leader.replica} both lead term {view.term} of {cluster.name}",
    )
    if leader.replica != node.replica:
        return None
    raft.check_leader_append_only(ledger, node, leader)
    return leader


def _on_elected(
    ledger: Ledger, cluster: ClusterLedger, node: MonitoredNode, view: View
) -> LeaderRecord:
    entries = log_entries(ledger, node, 1, view.last_index)
    log = [(entry.term, entry.checksum) for entry in entries]
    inherited = sum(1 for term, _ in log if term < view.term) if view.term > 1 else 1
    leader = LeaderRecord(node.replica, node.generation, log[:inherited], inherited)
    for entry in entries[:inherited]:
        leader.record(entry)
    cluster.leaders[view.term] = leader
    if len(cluster.leaders) > 1:  # the first leader bootstraps without an election
        ledger.counts["elections"] += 1
    raft.check_leader_completeness(ledger, cluster, node, view.term, leader.log)
    configuration = _configuration_at(ledger, node, inherited)[1]
    raft.check_election_quorum(ledger, cluster, node, view.term, configuration)
    return leader


def _configuration_at(ledger: Ledger, node: MonitoredNode, index: int) -> tuple[int, Configuration]:
    """Return the index and the content of the latest configuration at or before `index`."""
    for entry in reversed(log_entries(ledger, node, 1, index)):
        if entry.kind is EntryKind.CONFIG:
            return entry.index, configuration_codec.decode(entry.payload)
    return 0, Configuration()


def _on_leader_appended(ledger: Ledger, node: MonitoredNode, leader: LeaderRecord) -> None:
    """Record and check the entries that a leader has appended."""
    cluster = ledger.cluster(node.cluster_id)
    entries = log_entries(ledger, node, len(leader.log) + 1, node.log.last_index)
    raft.check_log_matching(ledger, cluster, entries)
    # Use the commit index after the step: one step may commit `BOOTSTRAPPED` and append queued
    # commands.
    assert node.core is not None
    commit = node.core.view.commit_index
    for entry in entries:
        leader.log.append((entry.term, entry.checksum))
        raft.check_bootstrap_first(ledger, node, commit, leader, entry)
        raft.check_abandon_is_final(ledger, node, leader, entry)
        leader.record(entry)
        if entry.kind is EntryKind.BOOTSTRAPPED:
            membership.check_unanimous_bootstrap(ledger, cluster, node)
        elif entry.kind is EntryKind.VERSION:
            before = versions.newest_spec(log_entries(ledger, node, 1, entry.index - 1))
            configuration = _configuration_at(ledger, node, entry.index)[1]
            versions.check_activation(ledger, entry, before, configuration)
        elif entry.kind is EntryKind.CONFIG:
            new = configuration_codec.decode(entry.payload)
            membership.check_durable_voters(ledger, cluster, node, new)
            raft.check_one_change(
                ledger,
                cluster,
                node,
                (entry.index, new),
                _configuration_at(ledger, node, entry.index - 1),
            )


def _on_commit_advanced(
    ledger: Ledger,
    node: MonitoredNode,
    view: View,
    entries: Sequence[Entry[Any]],
    configurations: tuple[Configuration, ...],
) -> None:
    """Record and check the entries over which a node's commit index has advanced."""
    cluster = ledger.cluster(view.cluster_id)
    new: list[Entry[Any]] = []
    for entry in entries:
        if entry.index <= len(cluster.committed):
            raft.check_state_machine_safety(ledger, cluster, node, entry)
        else:
            new.append(entry)
    node.commit = entries[-1].index
    if not new:
        return
    ledger.require(
        view.is_leader,
        Property.STATE_MACHINE_SAFETY,
        f"{node.name} committed {new[-1]}, which no leader has committed",
    )
    raft.check_commit_rule(ledger, node, view.term, new[-1])
    raft.check_commit_quorum(ledger, cluster, node, view.term, new[-1], configurations)
    cluster.committed.extend(new)
    cluster.commit_terms.extend([view.term] * len(new))
    for entry in new:
        membership.on_entry_committed(ledger, cluster, entry)
    raft.check_later_leaders(ledger, cluster, view.term, new[-1])


def _on_leader_reset(ledger: Ledger, node: MonitoredNode, before: View) -> None:
    """Record the commit of an `ABANDON` entry by a leader that reset itself in the same step.

    The view no longer shows that commit, but the disk still has the entries. If they are not on a
    majority with a trusted store, the leader reset itself for another reason.
    """
    voters = before.configuration.voters
    cluster = ledger.cluster(before.cluster_id)
    acked = cluster.acked.get(before.term, {})
    entries = node.store.range(node.commit + 1, node.store.last)
    while entries and entries[-1].term == before.term:
        end = entries[-1].index
        agreeing = sum(1 for v in voters if v == node.replica or acked.get(v, 0) >= end)
        if agreeing > len(voters) // 2 and raft.has_trusted_copy(
            cluster, node, before.term, end, voters
        ):
            if any(entry.kind is EntryKind.ABANDON for entry in entries):
                _on_commit_advanced(ledger, node, before, entries, (before.configuration,))
            return
        entries.pop()
