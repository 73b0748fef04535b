"""What happens when nodes of one group have formed two separate clusters: one dissolves, or both report it.

Theory of operation
-------------------
With ``bootstrap_expect`` = 1, nodes that cannot reach each other bootstrap separate clusters. When they meet,
the leaders exchange `ClusterInfo`. A cluster that has never accepted a command can be abandoned: its leader
appends ``ABANDON`` with the other cluster's id. No leader appends a command after that entry. Once it is
committed, no command was or ever will be acknowledged in that cluster. Each member then erases its state and
joins the other cluster.

If both clusters have committed commands, a merge would lose some. Both continue and report the divergence.

Only leaders decide, and only on information from a leader that a quorum has just confirmed.
"""

from mosaik.consensus.effects import EventKind
from mosaik.consensus.inputs import Fetched
from mosaik.consensus.membership import incarnation
from mosaik.consensus.messages import AbandonedNotice, ClusterInfo, CommandStatus, Phase
from mosaik.consensus.state.core import Core
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.membership import Replica


def on_heartbeat(core: Core) -> None:
    """At the leader, describe this cluster to all peers that belong to another one."""
    if not core.is_bootstrapped:
        return
    info = ClusterInfo(
        cluster_id=core.cluster_id,
        term=core.term,
        bootstrapped=core.is_bootstrap_committed,
        confirmed=_is_recently_confirmed(core),
        commands=core.command_status,
        volatile=core.configuration.volatile,
    )
    for peer_id, peer in core.peers.items():
        # This includes peers that know of no commit. They may be survivors of a leaderless cluster.
        is_member = peer.status is not None and peer.status.phase is Phase.MEMBER
        if is_member and peer.cluster_id != core.cluster_id:
            core.send_to_peer(peer_id, info)


def _is_recently_confirmed(core: Core) -> bool:
    return core.leader.quorum_confirmed_at >= core.now - 2 * core.parameters.heartbeat_interval


def on_cluster_info(core: Core, sender: Replica, info: ClusterInfo) -> None:
    """Handle another cluster's description, sent by its leader or relayed by a member of this cluster."""
    if core.is_uninitialized or info.cluster_id == core.cluster_id:
        return
    if not core.is_leader:
        peer = core.peers.get(sender.peer)
        direct = peer is None or peer.cluster_id != core.cluster_id
        if direct and core.leader_id is not None and core.is_bonded(core.leader_id):
            core.send(core.leader_id, info)
        elif direct and core.leader_id is None:
            _report_if_superseded(core, info)
        return
    if not (_is_authoritative(info) and core.is_bootstrapped):
        return
    if _have_diverged(core, info):
        _report_divergence(
            core,
            info,
            f"{core.cluster_id[:5].hex()} and {info.cluster_id[:5].hex()} both hold commands; to discard "
            "one of them, stop its nodes and run `mosaik log reset` on each",
        )
    elif should_abandon(core, info):
        core.append(EntryKind.ABANDON, [info.cluster_id])


def _is_authoritative(info: ClusterInfo) -> bool:
    """Return True if the sender leads a fully created cluster, and a quorum has just confirmed that."""
    return info.bootstrapped and info.confirmed


def _have_diverged(core: Core, info: ClusterInfo) -> bool:
    return core.command_status is info.commands is CommandStatus.COMMITTED


def _report_if_superseded(core: Core, info: ClusterInfo) -> None:
    """Report a conflict if this cluster has no leader, while another cluster has a leader and commands.

    `mosaik recover` may have replaced this cluster with the other one.
    """
    # Without a leader, it is unknown which of the local commands are committed.
    both = (
        core.command_status is not CommandStatus.NONE and info.commands is CommandStatus.COMMITTED
    )
    if both and _is_authoritative(info):
        _report_divergence(
            core,
            info,
            f"{core.cluster_id[:5].hex()} has no leader, and {info.cluster_id[:5].hex()} has a leader and "
            "different commands. If a restore or `mosaik recover` discarded this replica, stop this node and "
            "run `mosaik log reset` here, so that it joins the other cluster. If this is the replica to "
            "keep, reset the other nodes instead",
        )


def _report_divergence(core: Core, info: ClusterInfo, detail: str) -> None:
    if info.cluster_id not in core.merge.divergent:
        core.merge.divergent |= {info.cluster_id}
        core.report(EventKind.DIVERGENT_CLUSTER, detail)


def report_unjoinable(core: Core, cluster_ids: list[bytes]) -> None:
    """Report that this new replica joins no cluster, because it sees several that hold commands.

    Each set of clusters is reported once.
    """
    if frozenset(cluster_ids) != core.merge.divergent:
        core.merge.divergent = frozenset(cluster_ids)
        names = " and ".join(cluster_id[:5].hex() for cluster_id in cluster_ids)
        core.report(EventKind.DIVERGENT_CLUSTER, f"{names} both hold commands; joining neither")


def clusters_with_commands(core: Core) -> dict[bytes, list[bytes]]:
    """Return this node and its connected peers by cluster id, for the clusters that hold commands.

    A cluster without commands is left out, because it can still be merged into another.
    """
    clusters: dict[bytes, list[bytes]] = {}
    # Uncommitted commands count, because a replica without a leader never learns of their commit.
    if core.command_status is not CommandStatus.NONE and not core.state_loss.cluster_lost:
        clusters[core.cluster_id] = [core.me.peer]
    for peer_id, peer in core.peers.items():
        if peer.status is None or peer.status.lost:
            continue
        # A status may predate the first commit, of which a leader learns from `ClusterInfo`.
        if peer.status.has_commands or peer.cluster_id in core.merge.divergent:
            clusters.setdefault(peer.cluster_id, []).append(peer_id)
    return clusters


def should_abandon(core: Core, info: ClusterInfo) -> bool:
    """Return True if this cluster should dissolve so that its members join the one that ``info`` describes.

    This cluster must have no commands at all. The other must have committed commands, or win the tie-break.
    """
    if core.is_abandoning or core.command_status is not CommandStatus.NONE:
        return False
    return info.commands is CommandStatus.COMMITTED or _loses_tie_break(core, info)


def _loses_tie_break(core: Core, info: ClusterInfo) -> bool:
    """Return True if this cluster is the one to dissolve, when neither of two has committed commands.

    A durable cluster beats an in-memory one, and then the lower id wins.
    """
    return (info.volatile, info.cluster_id) < (core.configuration.volatile, core.cluster_id)


def apply_abandon(core: Core) -> None:
    """Leave the cluster once its ``ABANDON`` entry, which dissolves it, is committed and durable here."""
    index = core.summary.abandon
    if not core.is_abandoning or not core.cluster_id or not _is_committed_and_stable(core, index):
        return
    entry = core.log.entry(index)
    if entry is not None:
        _abandon(core, entry.payload)
    elif core.merge.fetch_index != index:
        core.merge.fetch_index = index
        core.fetch(index, index)


def _is_committed_and_stable(core: Core, index: int) -> bool:
    return index <= min(core.commit_index, core.log.stable)


def on_fetched(core: Core, fetched: Fetched) -> None:
    """Leave the cluster, now that the ``ABANDON`` entry that dissolves it has been read from the store."""
    if not core.merge.fetch_index or fetched.first != core.merge.fetch_index:
        return
    core.merge.fetch_index = 0
    for entry in fetched.entries:
        committed = entry.index == core.summary.abandon <= core.commit_index
        if committed and entry.kind is EntryKind.ABANDON:
            _abandon(core, entry.payload)


def _abandon(core: Core, successor: bytes) -> None:
    """Leave a dissolved cluster by erasing this replica's state. The leader first notifies all peers."""
    outcome = f"merged into {successor[:5].hex()}" if successor else "has no successor"
    core.report(EventKind.ABANDONED, f"{core.cluster_id[:5].hex()} {outcome}")
    if core.is_leader:
        for peer in core.peers:
            core.send_to_peer(peer, AbandonedNotice(core.cluster_id, successor))
    incarnation.end_incarnation(core, successor)


def notify_if_abandoned(core: Core, peer: bytes, cluster_id: bytes) -> None:
    """Tell a peer that its cluster was dissolved, if this replica knows that."""
    successor = core.abandoned.get(cluster_id)
    if successor is not None:
        core.send_to_peer(peer, AbandonedNotice(cluster_id, successor))


def on_abandoned_notice(core: Core, sender: Replica, notice: AbandonedNotice) -> None:
    """Leave this cluster if a peer knows that it was dissolved."""
    if not core.cluster_id or notice.cluster_id != core.cluster_id:
        return
    if core.command_status is CommandStatus.COMMITTED:
        core.report(EventKind.BUG, f"{sender} says that a cluster with commands was abandoned")
    else:
        _abandon(core, notice.successor)
