"""The rules of ``docs/explanation/membership.md``: one history per life, founding by all, and lawful endings."""

from __future__ import annotations

from itertools import combinations
from typing import Any

from mosaik.consensus.messages import (
    BootstrapReply,
    BootstrapRequest,
    BootstrapVerdict,
    ClusterInfo,
    Envelope,
)
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.hard_state import HardState
from mosaik.primitives.membership import Configuration, Replica, Role
from mosaik.testing.simulation.checks import raft
from mosaik.testing.simulation.checks.ledger import ClusterLedger, Ledger
from mosaik.testing.simulation.checks.node import MonitoredNode
from mosaik.testing.simulation.checks.violation import Property

__all__ = [
    "durable_voters",
    "entry_committed",
    "founded_by_all",
    "identity_is_durable",
    "on_propose",
    "on_propose_reply",
    "written",
]


def written(ledger: Ledger, node: MonitoredNode, hard: HardState) -> None:
    """Rules for a hard state that became durable."""
    place = (node.peer, hard.store)
    incarnation = ledger.incarnations.setdefault(place, hard.incarnation)
    ledger.require(
        hard.incarnation >= incarnation,
        Property.INCARNATION_INCREASES,
        f"{node.name}: life {hard.incarnation} after {incarnation}",
    )
    if hard.incarnation > incarnation:
        _lawful_end(ledger, node, Replica(node.peer, hard.store, incarnation))
    ledger.incarnations[place] = max(incarnation, hard.incarnation)
    if not hard.cluster_id:
        ledger.require(
            node.replica not in ledger.bound,
            Property.ONE_CLUSTER,
            f"{node.name} forgets its history and keeps its life",
        )
        return
    bound = ledger.bound.setdefault(node.replica, hard.cluster_id)
    ledger.require(
        bound == hard.cluster_id,
        Property.ONE_CLUSTER,
        f"{node.replica} serves {bound[:3].hex()} and {hard.cluster_id[:3].hex()}",
    )
    if (
        hard.bootstrap_proposal is not None
        and hard.bootstrap_proposal.cluster_id == hard.cluster_id
    ):
        cluster_id = ledger.cluster(hard.cluster_id)
        cluster_id.attempt = hard.bootstrap_proposal
        durable_voters(ledger, cluster_id, node, hard.bootstrap_proposal.initial_config)
        if node.store.last:
            cluster_id.accepted.add(node.replica)


def _lawful_end(ledger: Ledger, node: MonitoredNode, ended: Replica) -> None:
    """A life that served a history ends only when that history can do without what it vouched for."""
    bound = ledger.bound.get(ended)
    if bound is None:
        return
    cluster_id = ledger.cluster(bound)
    vouched = ended in cluster_id.accepted or (
        # One that was put back to before its first entry cannot know that there ever was one.
        ended not in ledger.rolled_back
        and any(ended in acked for acked in cluster_id.acked.values())
    )
    ledger.require(
        cluster_id.dead or cluster_id.abandoned_for is not None or not vouched,
        Property.SAFE_INCARNATION_END,
        f"{node.name} leaves {cluster_id.name}, which is neither dead nor dissolved",
    )


def identity_is_durable(ledger: Ledger, node: MonitoredNode, envelope: Envelope) -> None:
    """A replica speaks as a life, of a history and in a term, that its disk knows of."""
    hard = node.store.hard_state
    sender = envelope.sender
    durable = (sender.store, sender.incarnation, envelope.cluster_id) == (
        hard.store,
        hard.incarnation,
        hard.cluster_id,
    )
    body = envelope.body
    # A pre-vote speaks of a term to come, and what is passed on of another history's.
    other = getattr(body, "pre_vote", False) or isinstance(body, ClusterInfo)
    term = 0 if other else getattr(body, "term", 0)
    if not durable or term > hard.term:
        ledger.fail(
            Property.DURABLE_TERM,
            f"{node.name} speaks as life {sender.incarnation} of {envelope.cluster_id[:3].hex()} in term "
            f"{term}; its disk says {hard.incarnation}, {hard.cluster_id[:3].hex()}, {hard.term}",
        )


def on_propose(ledger: Ledger, node: MonitoredNode, envelope: Envelope, _: bytes) -> None:
    """A founder that proposes has accepted, durably."""
    body = envelope.body
    assert isinstance(body, BootstrapRequest)
    _accepted(ledger, node, body.proposal.cluster_id)


def _accepted(ledger: Ledger, node: MonitoredNode, attempt: bytes) -> None:
    cluster_id = ledger.cluster(attempt)
    ledger.require(
        node.replica in cluster_id.accepted and node.store.hard_state.cluster_id == attempt,
        Property.DURABLE_ACCEPT,
        f"{node.name} says that it accepted {cluster_id.name}; its disk does not",
    )
    if cluster_id.attempt is not None:
        raft.one_vote(ledger, cluster_id, 1, node.replica, cluster_id.attempt.proposer)


def on_propose_reply(ledger: Ledger, node: MonitoredNode, envelope: Envelope, _: bytes) -> None:
    """``ACCEPTED`` is durable; ``DEAD`` is a proof, and stays true."""
    body = envelope.body
    assert isinstance(body, BootstrapReply)
    if body.verdict is BootstrapVerdict.ACCEPTED:
        _accepted(ledger, node, body.cluster_id)
    elif body.verdict is BootstrapVerdict.REJECTED:
        cluster_id = ledger.cluster(body.cluster_id)
        hard = node.store.hard_state
        cited = [
            founder.incarnation
            for founder in (cluster_id.attempt.initial_config.voters if cluster_id.attempt else ())
            if (founder.peer, founder.store) == (node.peer, hard.store)
        ]
        never = bool(cited) and (hard.incarnation > cited[0] or bool(hard.cluster_id))
        ledger.require(
            never,
            Property.DURABLE_ACCEPT,
            f"{node.name} calls {cluster_id.name} dead, and its disk could still accept it",
        )
        if cluster_id.abandoned_for is None and not cluster_id.dead:
            cluster_id.dead = True
            ledger.counts["attempts proved dead"] += 1
        dead_is_never_founded(ledger, cluster_id)


def dead_is_never_founded(ledger: Ledger, cluster_id: ClusterLedger) -> None:
    """The lemma of the genesis proof."""
    living = cluster_id.bootstrapped and cluster_id.abandoned_for is None
    ledger.require(
        not (cluster_id.dead and living),
        Property.DEAD_PROPOSAL,
        f"{cluster_id.name} was declared dead and is founded",
    )


def founded_by_all(ledger: Ledger, cluster_id: ClusterLedger, node: MonitoredNode) -> None:
    """``BOOTSTRAPPED`` is appended only when every founder has accepted."""
    founders: set[Replica] = (
        set(cluster_id.attempt.initial_config.voters) if cluster_id.attempt else set()
    )
    missing = founders - cluster_id.accepted
    ledger.require(
        bool(founders) and not missing,
        Property.UNANIMOUS_BOOTSTRAP,
        f"{node.name} founds {cluster_id.name} without {len(missing)} of its founders",
    )


def durable_voters(
    ledger: Ledger, cluster_id: ClusterLedger, node: MonitoredNode, configuration: Configuration
) -> None:
    """A group with a durable initial voter has only durable voters, and no group changes its kind."""
    if cluster_id.attempt is None:
        return
    durable = any(not member.volatile for member in cluster_id.attempt.initial_config.members)
    voters = [member for member in configuration.members if member.role is Role.VOTER]
    ledger.require(
        not (durable and any(voter.volatile for voter in voters)),
        Property.DURABLE_VOTERS,
        f"{node.name} gives a volatile replica a vote in the durable group {cluster_id.name}",
    )
    ledger.require(
        configuration.durable == durable,
        Property.DURABLE_VOTERS,
        f"{node.name} changes the kind that {cluster_id.name} had at bootstrap",
    )


def entry_committed(ledger: Ledger, cluster_id: ClusterLedger, entry: Entry[Any]) -> None:
    """Rules for an entry that is committed for the first time."""
    kind = entry.kind
    if kind is EntryKind.COMMAND:
        cluster_id.has_command = True
        ledger.counts["commands"] += 1
    elif kind is EntryKind.BOOTSTRAPPED:
        cluster_id.bootstrapped = True
        ledger.counts["geneses"] += 1
        no_shared_store(ledger)
        dead_is_never_founded(ledger, cluster_id)
    elif kind is EntryKind.ABANDON:
        cluster_id.abandoned_for = entry.payload
        ledger.counts["dissolves" if entry.payload else "attempts given up"] += 1
        no_cycle(ledger, cluster_id)
    elif kind is EntryKind.CONFIG and entry.index > 1:
        ledger.counts["changes"] += 1
    ledger.require(
        cluster_id.abandoned_for is None or not cluster_id.has_command,
        Property.ABANDONED_IS_EMPTY,
        f"{cluster_id.name} is dissolved and has committed a command",
    )


def no_shared_store(ledger: Ledger) -> None:
    """Two histories that are founded and not dissolved have no founder in common (S3)."""
    living = [
        (cluster_id, {founder[:2] for founder in cluster_id.attempt.initial_config.voters})
        for cluster_id in ledger.clusters.values()
        if cluster_id.bootstrapped
        and cluster_id.abandoned_for is None
        and cluster_id.attempt is not None
    ]
    for (one, stores), (other, others) in combinations(living, 2):
        shared = stores & others
        ledger.require(
            not shared,
            Property.DISJOINT_CLUSTERS,
            f"{one.name} and {other.name} are both founded by {len(shared)} stores",
        )


def no_cycle(ledger: Ledger, cluster_id: ClusterLedger) -> None:
    """Following where dissolved histories went never leads back (S4)."""
    seen, at = {cluster_id.id}, cluster_id
    while at.abandoned_for:
        ledger.require(
            at.abandoned_for not in seen,
            Property.NO_ABANDON_CYCLE,
            f"{at.name} is dissolved in a circle",
        )
        if at.abandoned_for in seen:
            return
        seen.add(at.abandoned_for)
        at = ledger.cluster(at.abandoned_for)
