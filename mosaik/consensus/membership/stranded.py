"""A replica that is left over from an earlier cluster of its group, which now runs as another cluster.

Theory of operation
-------------------
A replica may be down while the other members leave, end the cluster, and create the group again. When it
returns, it holds a log that no leader will ever continue. A restore or a forced recovery on the other nodes
has the same effect. Such a replica is *stranded*: it reaches neither a leader nor a majority of the voters of
its own cluster, but it is connected to a member of another cluster that has a leader.

A stranded replica erases nothing by itself, because its log may be the only copy of acknowledged commands.
The other voters may have lost their stores, or may only be down. Neither looks different from a group that
was created again on purpose, so both sides only report it. No leader can remove the replica, so `leave` lets
it go without a removal, but only if the caller accepts the end of its cluster.
"""

from mosaik.consensus.membership import join
from mosaik.consensus.messages import Phase
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.quorum import has_majority


def foreign_members(core: Core) -> dict[bytes, bytes]:
    """Return the connected peers that hold the log of another cluster, each with that cluster's id."""
    return {
        peer_id: peer.cluster_id
        for peer_id, peer in core.peers.items()
        if peer.cluster_id != core.cluster_id
        and (status := peer.status) is not None
        and status.phase is Phase.MEMBER
        and status.last.index > 0  # Without an entry, the peer is only asking to join that cluster.
        and not status.lost
    }


def _knows_leader(core: Core, peer_id: bytes) -> bool:
    status = core.peers[peer_id].status
    return status is not None and status.leader is not None


def stranded_by(core: Core) -> bytes:
    """If this replica is stranded, return the id of the cluster that runs without it. Otherwise nothing."""
    if not core.is_bootstrapped or core.leader_id is not None or core.state_loss.cluster_lost:
        return b""
    foreign = foreign_members(core)
    led = [cluster_id for peer_id, cluster_id in foreign.items() if _knows_leader(core, peer_id)]
    if not led or join.find_leader(core) is not None:
        return b""
    voters = core.configuration.voters
    present = {each for each in voters if each == core.me or core.is_reachable(each)}
    return b"" if has_majority(voters, present) else min(led)


def may_leave(core: Core, *, end_cluster: bool) -> bool:
    """Return True if this replica is stranded, and may delete its log although no leader has removed it."""
    return bool(stranded_by(core)) and end_cluster


def stranded_peers(core: Core) -> list[bytes]:
    """If this replica's cluster has a leader, return the connected members of other clusters without one."""
    if core.leader_id is None or not core.is_bootstrap_committed:
        return []
    return [peer_id for peer_id in foreign_members(core) if not _knows_leader(core, peer_id)]


def on_status(core: Core) -> None:
    """Report it when this replica finds itself stranded, once for each cluster that runs without it."""
    cluster_id = stranded_by(core)
    if cluster_id and core.stranded.reported != (core.cluster_id, cluster_id):
        core.stranded.reported = core.cluster_id, cluster_id
        core.report_quorum_lost(
            f"{core.cluster_id[:5].hex()} has no leader, and the group now runs as {cluster_id[:5].hex()}. "
            'It was probably created again without this node; see "A member is stranded" in the runbook',
            has_new_cause=True,
        )
