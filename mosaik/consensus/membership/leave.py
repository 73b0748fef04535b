"""Members that leave: removals that a local caller requests, and *goodbyes* (notices of a clean shutdown).

Theory of operation
-------------------
A follower forwards a removal to the leader once per heartbeat, until the leader confirms the removal.
`reconfigure` is the leader's side. A replica whose cluster has been replaced has no leader to ask; see
`stranded`.

A leader never removes itself. It first transfers leadership, so that the cluster is not left without a
leader. A sole voter first promotes a learner that has caught up. A leader that is not a voter of its own
configuration (see `raft.election`) transfers leadership in the same way.

A goodbye lets the leader replace a member without waiting for a timeout. Every replica records the goodbyes
that it receives and includes them in its status. A later leader therefore knows them even if it was
restarting or disconnected at the time. They are not persisted: if all replicas restart,
``dead_voter_timeout`` applies. `reconfigure` decides what to do about them.
"""

import itertools
from collections.abc import Iterable
from math import inf
from typing import Final

from mosaik.consensus.effects import LAST_VOTER, Done, EventKind, Refused
from mosaik.consensus.inputs import Leave
from mosaik.consensus.membership import join, reconfigure, stranded
from mosaik.consensus.messages import NOT_A_MEMBER, JoinReply, LeaveReply, LeaveRequest, Status
from mosaik.consensus.raft import transfer
from mosaik.consensus.raft.leader import is_untrusted
from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import Member, Replica, Role

_NO_CLUSTER: Final = "this replica no longer belongs to a cluster"


def on_leave(core: Core, request: Leave) -> None:
    """Start to remove this replica, or the replica of another peer."""
    if request.peer is not None and request.peer != core.me.peer:
        _remove_other(core, request.token, request.peer)
    elif core.leave.has_left:
        core.respond(Done(request.token))  # The first caller may have timed out before the result.
    elif core.is_uninitialized or (request.end_cluster and core.is_sole_voter):
        _complete(core, [request.token], _NO_CLUSTER)
    else:
        core.leave.tokens[request.token] = request.end_cluster
        core.leave.requested_at = -inf
        _tick_own_removal(core)


def tick(core: Core) -> None:
    """Advance the removals in progress."""
    if core.leave.tokens or (core.is_leader and not core.is_voter):
        _tick_own_removal(core)
    if core.leave.forwarded:
        _tick_forwarded(core)


def on_leave_reply(core: Core, sender: Replica, reply: LeaveReply) -> None:
    """Complete or refuse a removal that this replica has forwarded."""
    if sender != core.leader_id and not reply.index:
        return
    if reply.replica == core.me:
        if reply.index and core.leave.tokens and not _was_added_after(core, reply.index):
            _complete(core, _take_tokens(core), "this replica was removed at its own request")
    elif reply.index:
        for token in core.leave.forwarded.pop(reply.replica, []):
            core.respond(Done(token))
    elif reply.leader == sender:
        for token in core.leave.forwarded.pop(reply.replica, []):
            core.respond(Refused(token, reply.leader, reply.reason))


def _was_added_after(core: Core, index: int) -> bool:
    """Return True if this replica was added again after its removal at ``index``, by a late join request.

    Only a committed addition counts. If a new leader dropped it, nothing would tell this replica so.
    """
    member = core.configuration.find(core.me)
    return member is not None and index < member.joined <= core.commit_index


def _leader_to_ask(core: Core) -> Replica | None:
    """Return the leader. A replica that is already removed can learn it only from its peers' statuses."""
    return core.leader_id or join.find_leader(core)


def _is_resend_due(core: Core, sent_at: float) -> bool:
    return core.now - sent_at >= core.parameters.heartbeat_interval


def _remove_other(core: Core, token: int, peer: bytes) -> None:
    members = [member.replica for member in core.configuration.members]
    # A replica whose removal is uncommitted is absent from the configuration, but may return to it.
    replica = next((r for r in (*members, *core.reconfigure.removals) if r.peer == peer), None)
    if replica is None:
        core.respond(Refused(token, core.leader_id, "that peer is not a member"))
    elif core.is_leader:
        reconfigure.request_removal(core, replica, token)
    else:
        _forward(core, replica, token)


def _forward(core: Core, replica: Replica, token: int) -> None:
    core.leave.forwarded.setdefault(replica, []).append(token)
    core.leave.forwarded_at = -inf


def forward_pending_removals(core: Core) -> None:
    """After stepping down, forward the removals that local callers requested to the next leader."""
    for replica, token in reconfigure.cancel_removals(core):
        _forward(core, replica, token)


def _tick_forwarded(core: Core) -> None:
    """Resend the forwarded removals, or handle them here if this replica has become the leader."""
    state = core.leave
    if core.is_uninitialized:
        forwarded, state.forwarded = state.forwarded, {}
        for token in itertools.chain(*forwarded.values()):
            core.respond(Refused(token, None, "the cluster has ended"))
    elif core.is_leader:
        forwarded, state.forwarded = state.forwarded, {}
        for replica, tokens in forwarded.items():
            for token in tokens:
                reconfigure.request_removal(core, replica, token)
    elif (leader := _leader_to_ask(core)) is not None and _is_resend_due(core, state.forwarded_at):
        state.forwarded_at = core.now
        for replica in state.forwarded:
            core.send(leader, LeaveRequest(replica))


def _take_tokens(core: Core) -> dict[int, bool]:
    tokens, core.leave.tokens = core.leave.tokens, {}
    return tokens


def _complete(core: Core, tokens: Iterable[int], detail: str) -> None:
    core.leave.has_left = True
    core.report(EventKind.LEFT, detail)
    for token in tokens:
        core.respond(Done(token))


def _tick_own_removal(core: Core) -> None:
    state = core.leave
    if core.is_uninitialized:  # The cluster was abandoned in the meantime.
        _complete(core, _take_tokens(core), _NO_CLUSTER)
    elif core.is_leader:
        _leave_as_leader(core)
    elif stranded.may_leave(core, end_cluster=any(state.tokens.values())):
        _complete(core, _take_tokens(core), "the group runs as another cluster")
    elif (leader := _leader_to_ask(core)) is not None and _is_resend_due(core, state.requested_at):
        state.requested_at = core.now
        core.send(leader, LeaveRequest(core.me))


def _leave_as_leader(core: Core) -> None:
    if not reconfigure.can_change(core) or _is_awaiting_other_leavers(core):
        return
    target = transfer.choose_target(core)
    if target is not None:
        if not transfer.has_failed_recently(core, target) and _is_dispensable(core):
            transfer.start(core, target)
    elif core.is_sole_voter:
        _leave_as_sole_voter(core)


def _is_awaiting_other_leavers(core: Core) -> bool:
    """Return True if a leader that wants to leave should wait, because it was elected only just now.

    During its first heartbeat interval, other voters may ask to leave too.

    Without this wait, two voters that both leave would pass leadership back and forth.
    """
    is_new = core.now < core.leader.elected_at + core.parameters.heartbeat_interval
    return is_new and len(core.configuration.voters) > 1


def _is_dispensable(core: Core) -> bool:
    """Return True if the other voters have a quorum without this leader, so that they could remove it.

    Otherwise it would be useless to hand over the leadership in order to leave.
    """
    return not core.is_voter or reconfigure.has_quorum_without(core, core.me)


def _leave_as_sole_voter(core: Core) -> None:
    """Let the only voter leave, by first giving a vote to another member, preferably a durable one.

    If no member can take over, end the cluster if the caller allowed that, or else refuse the request.
    """
    learners = _eligible_learners(core)
    for learner in sorted(learners, key=lambda member: member.volatile):
        if _can_succeed(core, learner):
            reconfigure.promote(core, learner)
            return
    if learners or _may_durable_learner_return(core):
        return
    tokens = _take_tokens(core)
    if any(tokens.values()):
        # The caller allowed the cluster to end, and the other voters have left since the request.
        _complete(core, tokens, "the last voter has left, and the cluster has ended")
        return
    for token in tokens:
        core.respond(Refused(token, core.me, LAST_VOTER))


def _can_succeed(core: Core, learner: Member) -> bool:
    """Return True if a member without a vote has enough of the log to take over from the only voter.

    It must have the whole log or keep up with it. Under load, a member never has all of it.
    """
    return reconfigure.is_caught_up(core, learner) or _has_whole_log(core, learner)


def _has_whole_log(core: Core, learner: Member) -> bool:
    return core.leader.progress[learner.replica].match_index >= core.log.last_index


def _eligible_learners(core: Core) -> list[Member]:
    """Return the members without a vote that may take over from the only voter when that voter leaves.

    They must have replied recently. After the promotion, nothing commits without the new voter. So its
    store must be trusted, too.
    """
    since = core.now - core.parameters.election_timeout
    return [
        member
        for member in core.configuration.members
        if member.role is Role.LEARNER
        and reconfigure.can_promote(core, member)
        and not is_untrusted(core, member.replica)
        and (progress := core.leader.progress.get(member.replica)) is not None
        and progress.last_heard >= since
    ]


def _may_durable_learner_return(core: Core) -> bool:
    """Return True if a durable member that could take over as voter may only be restarting.

    That is assumed if the member has replied within two election timeouts.
    """
    since = core.now - 2 * core.parameters.election_timeout
    return any(
        member.role is Role.LEARNER
        and not (member.volatile or member.observer or is_untrusted(core, member.replica))
        and core.leader.progress[member.replica].last_heard >= since
        for member in core.configuration.members
    )


def on_goodbye(core: Core, peer: bytes) -> None:
    """Record that a peer closed the group gracefully."""
    member = core.configuration.of_peer(peer)
    if member is not None:
        core.departures.departed.add(member.replica)


def on_bonded(core: Core, peer: bytes) -> None:
    """Forget the goodbye of a peer that has reconnected."""
    for replica in [each for each in core.departures.departed if each.peer == peer]:
        core.departures.departed.remove(replica)


def on_return(core: Core, sender: Replica, cluster_id: bytes, status: Status) -> None:
    """At the leader, tell a replica that was removed while it was away to join again.

    Without this it would notice only after a timeout, because the leader sends it nothing.
    """
    believes_member = status.member and cluster_id == core.cluster_id
    if core.is_leader and believes_member and core.configuration.find(sender) is None:
        core.send(sender, JoinReply(0, core.me, NOT_A_MEMBER))


def on_status(core: Core, status: Status) -> None:
    """Mark as departed the members that have said goodbye to a peer, according to the peer's status.

    Members that are still connected to this replica are not marked.
    """
    for replica in status.departed:
        known = replica != core.me and core.configuration.find(replica) is not None
        if known and not core.is_bonded(replica):
            core.departures.departed.add(replica)
