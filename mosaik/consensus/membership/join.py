"""Joining: how a replica without a log becomes a member of an existing cluster of its group.

The replica chooses one cluster and stores that choice. It then asks that cluster's leader, once per
heartbeat, to add it as a learner (a member without a vote). It may give up until the first AppendEntries
arrives. Up to then it has acknowledged nothing, so it is free to erase its state and choose another cluster.
"""

from math import inf

from mosaik.consensus.effects import EventKind
from mosaik.consensus.membership import incarnation, merge
from mosaik.consensus.messages import NOT_A_MEMBER, JoinReply, JoinRequest
from mosaik.consensus.state.core import ANY_STATUS, Core
from mosaik.consensus.state.quorum import last_resort
from mosaik.primitives.membership import Replica, Role


def tick(core: Core) -> None:
    """Choose a cluster, ask its leader to be added, or give up on an unreachable one."""
    if core.quarantined or core.state_loss.cluster_lost:
        return
    if core.applied.nonce and core.applied.entry is not None:
        _poll_peers(core)  # `faults.applied` waits to learn whether a peer has the lost entry.
    if core.is_uninitialized:
        if core.is_store_intact:
            _poll_peers(core)
            _choose_cluster(core)
    elif not core.leave.has_left and not core.is_leader and _wants_to_join(core):
        _request_join(core)


def on_leader_contact(core: Core) -> None:
    """Record that AppendEntries has arrived, after which the join can no longer be given up."""
    core.join.replication_started = True


def _wants_to_join(core: Core) -> bool:
    return not core.leave.tokens and _may_be_non_member(core)


def _may_be_non_member(core: Core) -> bool:
    """Return True if this replica is not in its own configuration, or has not heard from a leader.

    A replica that was removed while offline receives no more messages, so it never learns of the removal.
    A member that hears nothing therefore asks to join. If it is still a member, the leader simply says so.
    """
    bootstrapping = core.bootstrap_proposal is not None and not core.is_bootstrapped
    if bootstrapping and not _has_missed_bootstrap(core):
        return False
    silent = core.now >= core.follower.last_contact + core.parameters.bootstrap_timeout
    return silent or core.configuration.find(core.me) is None


def _has_missed_bootstrap(core: Core) -> bool:
    """Return True if a peer reports that the cluster whose proposal this replica accepted now exists."""
    return any(
        peer.cluster_id == core.cluster_id and peer.status is not None and peer.status.bootstrapped
        for peer in core.peers.values()
    )


def _poll_peers(core: Core) -> None:
    """Request every peer's status periodically. Peers send it only on a change, and it may be lost."""
    if core.now >= core.join.polled_at + core.parameters.bootstrap_timeout:
        core.join.polled_at = core.now
        for peer in core.peers:
            core.send_to_peer(peer, core.status(nonce=core.applied.nonce or ANY_STATUS))


def _visible_clusters(core: Core) -> dict[bytes, bool]:
    """Return the clusters that can be joined, and whether each has committed commands."""
    clusters: dict[bytes, bool] = {}
    for peer in core.peers.values():
        status = peer.status
        if status is None or not status.bootstrapped or not status.member or status.lost:
            continue
        if peer.cluster_id in core.abandoned or not peer.cluster_id:
            continue
        clusters[peer.cluster_id] = clusters.get(peer.cluster_id, False) or status.has_commands
    return clusters


def _choose_cluster(core: Core) -> None:
    """Choose the cluster to join among those of the peers: one with commands, or else the lowest id.

    A cluster that could not be joined is tried again only after all others. The survivors of a cluster that
    permanently lost its quorum keep advertising it, but can never add a member.
    """
    clusters = _visible_clusters(core)
    if not clusters:
        return
    with_commands = {each for each, has_commands in clusters.items() if has_commands}
    with_commands |= _rivals_of(core, with_commands)
    if len(with_commands) > 1:
        merge.report_unjoinable(core, sorted(with_commands))
        return
    state = core.join
    state.failed_since = {each: at for each, at in state.failed_since.items() if each in clusters}
    skipped = {
        each
        for each in state.failed_since
        if not clusters[each] or _has_failed_for_long(core, each)
    }
    if len(skipped) == len(clusters):
        state.failed_since = {}
        skipped.clear()
    _bind(core, min(clusters.keys() - skipped, key=lambda each: (not clusters[each], each)))


def _rivals_of(core: Core, clusters: set[bytes]) -> set[bytes]:
    """Return the further clusters with commands that the members of these ``clusters`` are connected to.

    A group has several such clusters if, for example, a copy was restored from a backup. Without this
    information, a new node would join the copy whenever it connects to the copy first.
    """
    statuses = (peer.status for peer in core.peers.values() if peer.cluster_id in clusters)
    return {status.rival for status in statuses if status is not None and status.rival}


def _has_failed_for_long(core: Core, cluster_id: bytes) -> bool:
    """Return True if joining a cluster with commands has failed for so long that another may be tried.

    The cluster may only be electing a new leader. Commands sent to another cluster in that time would split
    the group permanently, so the replica keeps trying for ``dead_voter_timeout``.
    """
    return core.now >= core.join.failed_since[cluster_id] + core.parameters.dead_voter_timeout


def _bind(core: Core, cluster_id: bytes) -> None:
    core.bind_to_cluster(cluster_id)
    core.join.started_at = core.now
    core.join.requested_at = -inf
    core.join.replication_started = False
    core.report(EventKind.JOINED, f"asking to join cluster {cluster_id[:5].hex()}")


def _request_join(core: Core) -> None:
    state, timeout = core.join, core.parameters.bootstrap_timeout
    if _can_give_up(core) and core.now >= state.started_at + timeout:
        state.failed_since.setdefault(core.cluster_id, core.now)
        incarnation.end_incarnation(core)
        return
    if core.now < state.requested_at + core.parameters.heartbeat_interval:
        return
    state.requested_at = core.now
    leader = find_leader(core)
    if leader is not None:
        _send_request(core, leader)
    elif core.now >= core.follower.last_contact + 4 * timeout:
        # This happens, for example, to a replica restored from a backup: its own log does not list it.
        recover = "see `mosaik recover` or `mosaik log restore --new-cluster`"
        core.report_quorum_lost(
            f"no leader of {core.cluster_id[:5].hex()} is reachable to add this replica; if the cluster is "
            f"permanently lost, {last_resort(core.configuration, recover)}"
        )


def _send_request(core: Core, leader: Replica) -> None:
    core.send(leader, JoinRequest(core.as_member(Role.LEARNER)))


def _can_give_up(core: Core) -> bool:
    """Return True if this replica may still abort its join, because it cannot have acknowledged anything."""
    empty = core.log.last_index == 0 and not core.suspect
    return core.bootstrap_proposal is None and empty and not core.join.replication_started


def find_leader(core: Core) -> Replica | None:
    """Return the connected leader of the highest term that this replica or a peer in its cluster knows of."""
    statuses = [peer.status for peer in core.peers.values() if peer.cluster_id == core.cluster_id]
    claims = [(core.term, core.leader_id), *((s.term, s.leader) for s in statuses if s is not None)]
    best: Replica | None = None
    best_term = -1
    for term, leader in claims:
        if leader is None or leader == core.me or term <= best_term:
            continue
        peer = core.peers.get(leader.peer)
        if peer is not None and peer.replica in (None, leader):
            best_term, best = term, leader
    return best


def on_join_reply(core: Core, sender: Replica, reply: JoinReply) -> None:
    """Handle an admission, a notice of removal, or a redirection to the leader."""
    hint = reply.leader
    if reply.index:
        core.join.started_at = core.now
        core.join.failed_since = {}
    elif reply.reason == NOT_A_MEMBER:
        if _can_rejoin(core):
            _send_request(core, sender)
    elif hint and hint not in (sender, core.me) and core.is_bonded(hint) and _wants_to_join(core):
        _send_request(core, hint)


def _can_rejoin(core: Core) -> bool:
    leaving = core.leave.has_left or bool(core.leave.tokens)
    return not (core.is_uninitialized or core.state_loss.cluster_lost or leaving)
