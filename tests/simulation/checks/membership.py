"""The safety properties of bootstrap, incarnations and the merging of clusters."""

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
from mosaik.primitives.membership import Configuration, Replica, Role, configuration_codec
from tests.simulation.checks import raft
from tests.simulation.checks.ledger import ClusterLedger, Ledger
from tests.simulation.checks.node import MonitoredNode
from tests.simulation.checks.violation import Property

__all__ = [
    "check_durable_voters",
    "check_identity_is_durable",
    "check_unanimous_bootstrap",
    "on_bootstrap_reply",
    "on_bootstrap_request",
    "on_entry_committed",
    "on_hard_state_persisted",
]


def on_hard_state_persisted(ledger: Ledger, node: MonitoredNode, hard_state: HardState) -> None:
    """Check a hard state that has just been persisted."""
    store_key = (node.peer, hard_state.store)
    incarnation = ledger.incarnations.setdefault(store_key, hard_state.incarnation)
    ledger.require(
        hard_state.incarnation >= incarnation,
        Property.INCARNATION_INCREASES,
        f"{node.name} went back from incarnation {incarnation} to {hard_state.incarnation}",
    )
    if hard_state.incarnation > incarnation:
        _check_incarnation_end(ledger, node, Replica(node.peer, hard_state.store, incarnation))
    ledger.incarnations[store_key] = max(incarnation, hard_state.incarnation)
    if not hard_state.cluster_id:
        ledger.require(
            node.replica not in ledger.cluster_of,
            Property.ONE_CLUSTER,
            f"{node.name} cleared its cluster id without starting a new incarnation",
        )
        return
    cluster_id = ledger.cluster_of.setdefault(node.replica, hard_state.cluster_id)
    ledger.require(
        cluster_id == hard_state.cluster_id,
        Property.ONE_CLUSTER,
        f"{node.replica} belongs to both {cluster_id[:3].hex()} and {hard_state.cluster_id[:3].hex()}",
    )
    if (
        hard_state.bootstrap_proposal is not None
        and hard_state.bootstrap_proposal.cluster_id == hard_state.cluster_id
    ):
        cluster = ledger.cluster(hard_state.cluster_id)
        cluster.proposal = hard_state.bootstrap_proposal
        check_durable_voters(ledger, cluster, node, hard_state.bootstrap_proposal.initial_config)
        if node.store.last:
            cluster.accepted.add(node.replica)


def _check_incarnation_end(ledger: Ledger, node: MonitoredNode, ended: Replica) -> None:
    """Require that a replica resets itself only if its cluster no longer depends on it."""
    cluster_id = ledger.cluster_of.get(ended)
    if cluster_id is None:
        return
    cluster = ledger.cluster(cluster_id)
    is_needed = ended in cluster.accepted or (
        # A replica that was rolled back to before its first entry does not know that it had one.
        ended not in ledger.rolled_back and any(ended in acked for acked in cluster.acked.values())
    )
    ledger.require(
        cluster.dead or cluster.abandoned_for is not None or not is_needed,
        Property.SAFE_INCARNATION_END,
        f"{node.name} left {cluster.name}, which is neither dead nor abandoned",
    )


def check_identity_is_durable(ledger: Ledger, node: MonitoredNode, envelope: Envelope) -> None:
    """Require that the incarnation, cluster id and term of a message are on the sender's disk."""
    hard_state = node.store.hard_state
    sender = envelope.sender
    durable = (sender.store, sender.incarnation, envelope.cluster_id) == (
        hard_state.store,
        hard_state.incarnation,
        hard_state.cluster_id,
    )
    body = envelope.body
    # A pre-vote carries a future term, and `ClusterInfo` may carry the term of another cluster.
    is_exempt = getattr(body, "pre_vote", False) or isinstance(body, ClusterInfo)
    term = 0 if is_exempt else getattr(body, "term", 0)
    if not durable or term > hard_state.term:
        ledger.fail(
            Property.DURABLE_TERM,
            f"{node.name} sent a message as incarnation {sender.incarnation} of "
            f"{envelope.cluster_id[:3].hex()} in term {term}, but its disk has "
            f"{hard_state.incarnation}, {hard_state.cluster_id[:3].hex()}, {hard_state.term}",
        )


def on_bootstrap_request(ledger: Ledger, node: MonitoredNode, envelope: Envelope, _: bytes) -> None:
    """Require that the sender of a bootstrap proposal has durably accepted it."""
    body = envelope.body
    assert isinstance(body, BootstrapRequest)
    _check_acceptance_is_durable(ledger, node, body.proposal.cluster_id)


def _check_acceptance_is_durable(ledger: Ledger, node: MonitoredNode, cluster_id: bytes) -> None:
    cluster = ledger.cluster(cluster_id)
    ledger.require(
        node.replica in cluster.accepted and node.store.hard_state.cluster_id == cluster_id,
        Property.DURABLE_ACCEPT,
        f"{node.name} announced that it accepted {cluster.name}, but that is not on its disk",
    )
    if cluster.proposal is not None:
        raft.check_one_vote(ledger, cluster, 1, node.replica, cluster.proposal.proposer)


def on_bootstrap_reply(ledger: Ledger, node: MonitoredNode, envelope: Envelope, _: bytes) -> None:
    """Require that an `ACCEPTED` reply is durable, and that a `REJECTED` reply can never become false."""
    body = envelope.body
    assert isinstance(body, BootstrapReply)
    if body.verdict is BootstrapVerdict.ACCEPTED:
        _check_acceptance_is_durable(ledger, node, body.cluster_id)
    elif body.verdict is BootstrapVerdict.REJECTED:
        cluster = ledger.cluster(body.cluster_id)
        hard_state = node.store.hard_state
        listed = [
            voter.incarnation
            for voter in (cluster.proposal.initial_config.voters if cluster.proposal else ())
            if (voter.peer, voter.store) == (node.peer, hard_state.store)
        ]
        cannot_accept = bool(listed) and (
            hard_state.incarnation > listed[0] or bool(hard_state.cluster_id)
        )
        ledger.require(
            cannot_accept,
            Property.DURABLE_ACCEPT,
            f"{node.name} declared {cluster.name} dead, but could still accept it after a restart",
        )
        if cluster.abandoned_for is None and not cluster.dead:
            cluster.dead = True
            ledger.counts["dead proposals"] += 1
        _check_dead_proposal(ledger, cluster)


def _check_dead_proposal(ledger: Ledger, cluster: ClusterLedger) -> None:
    """Require that a dead proposal never completes. The safety of bootstrap rests on this."""
    active = cluster.bootstrapped and cluster.abandoned_for is None
    ledger.require(
        not (cluster.dead and active),
        Property.DEAD_PROPOSAL,
        f"{cluster.name} was declared dead but is bootstrapped",
    )


def check_unanimous_bootstrap(ledger: Ledger, cluster: ClusterLedger, node: MonitoredNode) -> None:
    """Require that `BOOTSTRAPPED` is appended only after every initial voter has accepted."""
    initial_voters: set[Replica] = (
        set(cluster.proposal.initial_config.voters) if cluster.proposal else set()
    )
    missing = initial_voters - cluster.accepted
    ledger.require(
        bool(initial_voters) and not missing,
        Property.UNANIMOUS_BOOTSTRAP,
        f"{node.name} bootstrapped {cluster.name} without {len(missing)} of its initial voters",
    )


def check_durable_voters(
    ledger: Ledger, cluster: ClusterLedger, node: MonitoredNode, configuration: Configuration
) -> None:
    """Require that a durable group has only durable voters, and that no group changes its durability."""
    if cluster.proposal is None:
        return
    durable = any(not member.volatile for member in cluster.proposal.initial_config.members)
    voters = [member for member in configuration.members if member.role is Role.VOTER]
    ledger.require(
        not (durable and any(voter.volatile for voter in voters)),
        Property.DURABLE_VOTERS,
        f"{node.name} made a volatile replica a voter in the durable cluster {cluster.name}",
    )
    ledger.require(
        configuration.durable == durable,
        Property.DURABLE_VOTERS,
        f"{node.name} changed the durability that {cluster.name} had at bootstrap",
    )


def _ends_wait(configuration: Configuration, awaited: int) -> bool:
    """Return True if a restored cluster that waits for ``awaited`` members may now commit commands."""
    durable = [member for member in configuration.members if not member.volatile]
    places = configuration.settings.max_voters if configuration.settings else awaited
    possible = min(awaited, places, sum(not member.observer for member in durable))
    return len(durable) >= awaited and len(configuration.voters) >= min(2, possible)


def on_entry_committed(ledger: Ledger, cluster: ClusterLedger, entry: Entry[Any]) -> None:
    """Record and check an entry that is committed for the first time."""
    kind = entry.kind
    if kind is EntryKind.COMMAND:
        cluster.has_command = True
        ledger.counts["commands"] += 1
        ledger.require(
            not cluster.awaited_members,
            Property.RESTORED_WAITS,
            f"{cluster.name} committed a command before it had {cluster.awaited_members} durable members, "
            "and two voters if it can have two",
        )
    elif kind is EntryKind.BOOTSTRAPPED:
        cluster.bootstrapped = True
        ledger.counts["bootstraps"] += 1
        _check_disjoint_clusters(ledger)
        _check_dead_proposal(ledger, cluster)
    elif kind is EntryKind.ABANDON:
        cluster.abandoned_for = entry.payload
        ledger.counts["abandoned clusters" if entry.payload else "withdrawn proposals"] += 1
        _check_no_abandon_cycle(ledger, cluster)
    elif kind is EntryKind.CONFIG and entry.index > 1:
        ledger.counts["config changes"] += 1
        configuration = configuration_codec.decode(entry.payload)
        if cluster.awaited_members and _ends_wait(configuration, cluster.awaited_members):
            cluster.awaited_members = 0
            ledger.counts["restored clusters completed"] += 1
    ledger.require(
        cluster.abandoned_for is None or not cluster.has_command,
        Property.ABANDONED_IS_EMPTY,
        f"{cluster.name} is abandoned but has a committed command",
    )


def _check_disjoint_clusters(ledger: Ledger) -> None:
    """Require that no two active clusters have an initial voter's store in common."""
    active = [
        (cluster, {voter[:2] for voter in cluster.proposal.initial_config.voters})
        for cluster in ledger.clusters.values()
        if cluster.bootstrapped and cluster.abandoned_for is None and cluster.proposal is not None
    ]
    for (one, stores), (other, others) in combinations(active, 2):
        shared = stores & others
        ledger.require(
            not shared,
            Property.DISJOINT_CLUSTERS,
            f"{one.name} and {other.name} share the stores of {len(shared)} initial voters",
        )


def _check_no_abandon_cycle(ledger: Ledger, cluster: ClusterLedger) -> None:
    """Require that the chain from an abandoned cluster to its successors has no cycle."""
    seen, current = {cluster.id}, cluster
    while current.abandoned_for:
        ledger.require(
            current.abandoned_for not in seen,
            Property.NO_ABANDON_CYCLE,
            f"{current.name} closes a cycle of abandoned clusters",
        )
        if current.abandoned_for in seen:
            return
        seen.add(current.abandoned_for)
        current = ledger.cluster(current.abandoned_for)
