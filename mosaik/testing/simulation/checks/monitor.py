"""Looks at a node after each of its steps and writes, and asks the rules that this concerns.

Only what changed is looked at: a rule that would read whole logs after every step would leave no time
for seeds.
"""

from __future__ import annotations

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
from mosaik.primitives.hard_state import WriteBatch
from mosaik.primitives.membership import Configuration, configuration_codec
from mosaik.testing.simulation.checks import membership, raft
from mosaik.testing.simulation.checks.ledger import ClusterLedger, Leadership, Ledger
from mosaik.testing.simulation.checks.node import MonitoredNode
from mosaik.testing.simulation.checks.violation import Property

__all__ = ["after_step", "after_write", "before_write"]

_SPOKEN: Final[dict[type, Callable[[Ledger, MonitoredNode, Envelope, bytes], None]]] = {
    RequestVoteReply: raft.on_vote_reply,
    RequestVote: raft.on_vote_request,
    AppendEntriesReply: raft.acknowledgement_is_durable,
    BootstrapRequest: membership.on_propose,
    BootstrapReply: membership.on_propose_reply,
}


def before_write(ledger: Ledger, node: MonitoredNode, batch: WriteBatch[Any]) -> None:
    """A batch is about to become durable."""
    if batch.truncate_from is not None and batch.reset_to is None:
        cluster_id = ledger.cluster(node.store.hard_state.cluster_id)
        raft.committed_entries_stay(ledger, cluster_id, node, batch)
        if batch.truncate_from <= node.store.last:
            ledger.counts["truncations"] += 1


def after_write(ledger: Ledger, node: MonitoredNode, batch: WriteBatch[Any]) -> None:
    """A batch became durable."""
    hard = node.store.hard_state
    if batch.hard_state is not None:
        membership.written(ledger, node, hard)
        raft.written_vote(ledger, node, hard)
    if batch.entries:
        raft.log_matching(ledger, ledger.cluster(hard.cluster_id), batch.entries)


def after_step(ledger: Ledger, node: MonitoredNode, effects: Effects, before: View) -> View:
    """A core was stepped.

    Args:
        before: what it showed before the step.
    """
    core = node.core
    assert core is not None
    view = core.view
    if effects.reset_machine and before.is_leader:
        _committed_and_gone(ledger, node, before)
    if view.cluster_id != node.cluster_id or effects.reset_machine:
        node.cluster_id, node.commit = view.cluster_id, 0
    leadership = _leadership(ledger, node, view) if view.is_leader else None
    if view.commit_index > node.commit:
        in_force = (before.configuration, view.configuration)
        _commit(ledger, node, view, node.entries(node.commit + 1, view.commit_index), in_force)
    if leadership is not None and view.last_index > len(leadership.log):
        _grow(ledger, node, leadership)
    for outgoing in effects.send:
        envelope = outgoing.envelope
        membership.identity_is_durable(ledger, node, envelope)
        spoken = _SPOKEN.get(type(envelope.body))
        if spoken is not None:
            spoken(ledger, node, envelope, outgoing.peer)
    for event in effects.events:
        ledger.require(
            event.kind is not EventKind.BUG,
            Property.NO_BUG_REPORTED,
            f"{node.name} reports: {event.detail}",
        )
    return view


def _leadership(ledger: Ledger, node: MonitoredNode, view: View) -> Leadership | None:
    """It leads, in its own eyes. It counts as a leader once that is durable: until then it says
    nothing, and a crash undoes it."""
    hard = node.store.hard_state
    if (hard.cluster_id, hard.term, hard.voted_for) != (view.cluster_id, view.term, node.replica):
        return None
    cluster_id = ledger.cluster(view.cluster_id)
    known = cluster_id.leaders.get(view.term)
    if known is None:
        return _take_office(ledger, cluster_id, node, view)
    ledger.require(
        (known.replica, known.incarnation) == (node.replica, node.incarnation),
        Property.ELECTION_SAFETY,
        f"{node.name} and {known.replica} lead term {view.term} of {cluster_id.name}",
    )
    if known.replica != node.replica:
        return None
    raft.leader_append_only(ledger, node, known)
    return known


def _take_office(
    ledger: Ledger, cluster_id: ClusterLedger, node: MonitoredNode, view: View
) -> Leadership:
    log = [(entry.term, entry.checksum) for entry in node.entries(1, view.last_index)]
    inherited = sum(1 for term, _ in log if term < view.term) if view.term > 1 else 1
    leadership = Leadership(node.replica, node.incarnation, log[:inherited], inherited)
    for entry in node.entries(1, inherited):
        leadership.note(entry)
    cluster_id.leaders[view.term] = leadership
    if (
        len(cluster_id.leaders) > 1
    ):  # the first leader is the founder, and nobody was asked for a vote
        ledger.counts["elections"] += 1
    raft.leader_is_complete(ledger, cluster_id, node, view.term, leadership.log)
    electors = _configuration_at(node, inherited)[1]
    raft.election_quorum(ledger, cluster_id, node, view.term, electors)
    return leadership


def _configuration_at(node: MonitoredNode, index: int) -> tuple[int, Configuration]:
    """The newest configuration up to an index of a node's log."""
    for entry in reversed(node.entries(1, index)):
        if entry.kind is EntryKind.CONFIG:
            return entry.index, configuration_codec.decode(entry.payload)
    return 0, Configuration()


def _grow(ledger: Ledger, node: MonitoredNode, leadership: Leadership) -> None:
    """A leader's log has new entries."""
    cluster_id = ledger.cluster(node.cluster_id)
    entries = node.entries(len(leadership.log) + 1, node.log.last_index)
    raft.log_matching(ledger, cluster_id, entries)
    # A step that commits BOOTSTRAPPED may take what waited for it: the commit of now counts.
    assert node.core is not None
    commit = node.core.view.commit_index
    for entry in entries:
        leadership.log.append((entry.term, entry.checksum))
        raft.founded_first(ledger, node, commit, leadership, entry)
        raft.fenced(ledger, node, leadership, entry)
        leadership.note(entry)
        if entry.kind is EntryKind.BOOTSTRAPPED:
            membership.founded_by_all(ledger, cluster_id, node)
        elif entry.kind is EntryKind.CONFIG:
            new = configuration_codec.decode(entry.payload)
            membership.durable_voters(ledger, cluster_id, node, new)
            raft.one_change(
                ledger,
                cluster_id,
                node,
                (entry.index, new),
                _configuration_at(node, entry.index - 1),
            )


def _commit(
    ledger: Ledger,
    node: MonitoredNode,
    view: View,
    entries: Sequence[Entry[Any]],
    in_force: tuple[Configuration, ...],
) -> None:
    """Its commit index rose over these entries."""
    cluster_id = ledger.cluster(view.cluster_id)
    new: list[Entry[Any]] = []
    for entry in entries:
        if entry.index <= len(cluster_id.chain):
            raft.state_machine_safety(ledger, cluster_id, node, entry)
        else:
            new.append(entry)
    node.commit = entries[-1].index
    if not new:
        return
    ledger.require(
        view.is_leader,
        Property.STATE_MACHINE_SAFETY,
        f"{node.name} commits {new[-1]}, which no leader has committed",
    )
    raft.commit_rule(ledger, node, view.term, new[-1])
    raft.commit_quorum(ledger, cluster_id, node, view.term, new[-1], in_force)
    cluster_id.chain.extend(new)
    cluster_id.committed_in.extend([view.term] * len(new))
    for entry in new:
        membership.entry_committed(ledger, cluster_id, entry)
    raft.later_leaders_are_complete(ledger, cluster_id, view.term, new[-1])


def _committed_and_gone(ledger: Ledger, node: MonitoredNode, before: View) -> None:
    """A leader that commits ``ABANDON`` ends its life in the same step; its disk still shows what it
    held. Without a majority for it, it ended for another reason."""
    voters = before.configuration.voters
    acked = ledger.cluster(before.cluster_id).acked.get(before.term, {})
    held = node.store.range(node.commit + 1, node.store.last)
    while held and held[-1].term == before.term:
        end = held[-1].index
        agreeing = sum(1 for v in voters if v == node.replica or acked.get(v, 0) >= end)
        if agreeing > len(voters) // 2:
            if any(entry.kind is EntryKind.ABANDON for entry in held):
                _commit(ledger, node, before, held, (before.configuration,))
            return
        held.pop()
