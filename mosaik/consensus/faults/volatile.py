"""Detection of a cluster in which a majority of the voters kept the log in memory and has lost it.

Theory of operation
-------------------
When the peer of a volatile member reconnects as a different replica, that member has provably lost its state.
If the other voters are no longer a majority, the cluster is *lost*: it is impossible to know what was
acknowledged. A survivor whose log has no commands starts again as a new replica. A survivor with commands
refuses writes and reports the loss, unless the group is configured to reset. A durable member never counts as
lost, because its old disk may come back.

There is one exception. The last leader of two voters knows every commit, because no other leader can have
been elected without its vote. It resumes its term (`_can_resume_leadership`).

A survivor judges by the newest configuration that it knows, which may be outdated. Voters may have been added
since, and may continue without the lost ones. So the survivor first asks all peers for a fresh status, and
waits one bootstrap timeout for replies and new bonds. It does not declare the loss while any peer may have a
longer log of this cluster.

A node that restarts without its identity proves nothing, even at its old address: the voters may be alive
behind a partition. The survivors and the newcomers then only suspect the loss. They report it and change
nothing.
"""

from mosaik.consensus.effects import EventKind
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.faults import LossCheck
from mosaik.consensus.state.peers import PeerState
from mosaik.consensus.state.quorum import START_OVER, has_majority, is_in_memory
from mosaik.primitives.membership import Member, Replica, Role, next_store_id
from mosaik.primitives.position import Cursor


def on_status(core: Core) -> None:
    """Start, restart or cancel the check for a lost majority, after a peer has sent its status.

    The status shows whether that peer has restarted without its log.
    """
    # Any bound replica checks, even a learner that never received the entry that added it.
    inactive = core.is_uninitialized or core.state_loss.cluster_lost or core.quarantined
    if inactive or not _is_majority_lost(core):
        cancel_check(core)
        return
    state = core.state_loss
    restarted = frozenset(m.replica for m in core.configuration.members if _has_lost_state(core, m))
    if state.check is None or state.check.restarted != restarted:
        nonce = core.rng.getrandbits(62) | 1
        state.check = LossCheck(restarted, nonce, core.now + _decision_delay(core))
        _request_statuses(core, state.check)


def _decision_delay(core: Core) -> float:
    """Return the seconds to wait for the peers' statuses before deciding that a majority has lost the log.

    A member without a vote waits longer, because a voter may still resume its leadership.
    """
    return core.parameters.bootstrap_timeout * (1 if core.is_voter else 2)


def cancel_check(core: Core) -> None:
    """Stop checking whether a majority has lost the log, if such a check is in progress."""
    core.state_loss.check = None


def on_leader_contact(core: Core) -> None:
    """Withdraw the conclusion that a majority has lost the log, because a leader has been heard from.

    That leader was elected by a majority, so the majority still exists.
    """
    core.state_loss.cluster_lost = False


def tick(core: Core) -> bool:
    """Decide whether a majority has lost the log, once the wait for the peers' statuses is over.

    Return True if this replica must lead its current term again, to replace the voter that lost its state.
    """
    check = core.state_loss.check
    if check is None or core.now < check.decide_at:
        return False
    if not _is_majority_lost(core):
        cancel_check(core)  # The configuration has changed since the check began.
    elif _can_resume_leadership(core):
        cancel_check(core)
        return True
    elif _is_configuration_uncertain(core, check):
        check.decide_at = core.now + core.parameters.heartbeat_interval
        _request_statuses(core, check)
    else:
        cancel_check(core)
        _declare_loss(core)
    return False


def update_suspicion(core: Core) -> None:
    """Report a probable loss of the log, if most voters seem to have restarted with new peer ids.

    That cannot be proven, because the old voters may only be cut off. So nothing else is changed.
    """
    state, was_suspected = core.state_loss, core.state_loss.is_suspected
    is_unexplained = core.is_election_overdue and not state.cluster_lost and state.check is None
    state.is_suspected = is_unexplained and _seems_restarted(core)
    if state.is_suspected and not was_suspected:
        core.report_quorum_lost(
            "a majority of the in-memory voters has probably restarted under new identities, and lost the "
            f"log. If all nodes run and each reports this, {START_OVER}",
            has_new_cause=True,
        )


def _seems_restarted(core: Core) -> bool:
    """Return True if a new node waits to join a group in memory that has no quorum."""
    statuses = {peer: each.status for peer, each in core.peers.items() if each.status is not None}
    if any(each.leader is not None or each.lost for each in statuses.values()):
        return False
    configuration = core.configuration
    if not configuration.members:  # A newcomer has only the survivors' statuses to go by.
        survivors = [each for each in statuses.values() if each.member and each.bootstrapped]
        is_volatile = core.parameters.volatile and all(each.volatile for each in survivors)
        # If this node has kept its identity, the survivors' loss check must have time to end first.
        has_waited = core.now > core.leaderless_since + 3 * core.parameters.bootstrap_timeout
        return bool(survivors) and is_volatile and has_waited
    present = {core.me, *filter(core.is_reachable, configuration.voters)}
    has_newcomer = any(configuration.of_peer(peer) is None for peer in statuses)
    has_quorum = has_majority(configuration.voters, present)
    return is_in_memory(configuration) and has_newcomer and not has_quorum


def _declare_loss(core: Core) -> None:
    cluster = core.cluster_id[:5].hex()
    if _has_no_commands(core):
        core.report(EventKind.CLUSTER_LOST, f"{cluster} held no commands; starting over")
        _reset_as_new_replica(core)
    elif core.settings.reset_on_state_loss:
        core.report(EventKind.CLUSTER_LOST, f"{cluster} is discarded, as configured")
        _reset_as_new_replica(core)
    else:
        core.state_loss.cluster_lost = True
        core.become_follower(None)
        core.report(
            EventKind.CLUSTER_LOST,
            f"{cluster}: a majority of the in-memory voters restarted and lost the log. Writes are "
            f"disabled; weak reads still work. {_remedy(core)}",
        )
        core.announce()


def _has_no_commands(core: Core) -> bool:
    """Return True if the log certainly has no commands. Unreadable entries at its end might be commands."""
    return not core.summary.first_command and not core.suspect


def _reset_as_new_replica(core: Core) -> None:
    """Erase this replica's state, and continue with a new store id.

    Keeping the store id and raising the replica's incarnation number would not do. Peers would take that as
    proof that the proposal which created the old cluster never succeeded.
    """
    store = next_store_id(core.me.store, core.rng.randbytes(16))
    core.reset(Replica(core.me.peer, store, 0))


def _remedy(core: Core) -> str:
    if core.parameters.volatile:
        return "Restart this node to discard its copy."
    return "This node's store may contain all committed entries: see `mosaik recover`."


def _can_resume_leadership(core: Core) -> bool:
    """Return True if this replica may lead again without an election, because it was one of only two voters.

    It must have been the last leader, and have stepped down only because the other voter was silent.

    Any later election or configuration change needed this replica, so its log has every committed entry.
    """
    return (
        core.is_store_intact
        and core.is_bootstrap_committed
        and not core.is_abandoning
        and not _has_commands_elsewhere(core)
        and core.is_voter
        and len(core.configuration.voters) == 2
        and core.leader.last_led_term == core.term
        and core.config_index <= core.commit_index
        and core.log.term_at(core.commit_index) == core.term
    )


def _has_commands_elsewhere(core: Core) -> bool:
    """Return True if a restarted member now belongs to another cluster that has commands.

    Two clusters that both accept commands can never be merged.
    """
    return any(
        peer.cluster_id not in (b"", core.cluster_id)
        and peer.status is not None
        and peer.status.has_commands
        for member in core.configuration.members
        if _has_lost_state(core, member)
        and (peer := core.peers.get(member.replica.peer)) is not None
    )


def _request_statuses(core: Core, check: LossCheck) -> None:
    """Ask for a fresh status from every peer that may have a longer log."""
    for peer_id, peer in core.peers.items():
        if _may_be_ahead(core, check, peer):
            core.send_to_peer(peer_id, core.status(nonce=check.nonce))


def _is_majority_lost(core: Core) -> bool:
    """Return True if the voters that may still return are not a majority of the known configuration."""
    voters = [member for member in core.configuration.members if member.role is Role.VOTER]
    remaining = [voter for voter in voters if not _has_lost_state(core, voter)]
    return bool(voters) and len(remaining) <= len(voters) // 2


def _has_lost_state(core: Core, member: Member) -> bool:
    """Return True if the member kept its log in memory, and its node has since come back without that log."""
    peer = core.peers.get(member.replica.peer)
    return member.volatile and peer is not None and peer.replica not in (None, member.replica)


def _is_configuration_uncertain(core: Core, check: LossCheck) -> bool:
    """Return True if the members may have changed without this replica's knowledge.

    A learner (a member without a vote) may have been promoted to voter, and may be unreachable for now, so it
    is waited for. A learner that has replied and is not ahead was not promoted: a promotion that neither
    replica has was not committed by the remaining voters. Observers are never promoted. Replicas that are not
    in the known configuration at all are considered only while they are connected.
    """
    members = core.configuration.members
    if core.config_index > core.commit_index:
        # Another leader may have promoted a durable learner whose removal is uncommitted.
        previous = core.summary.previous_configuration.members
        members += tuple(
            m for m in previous if not (m.volatile or core.configuration.find(m.replica))
        )
    learners = (m for m in members if m.role is Role.LEARNER and not m.observer)
    learner_absent = any(
        not _has_lost_state(core, learner) and not core.is_bonded(learner.replica)
        for learner in learners
        if learner.replica.peer != core.me.peer
    )
    return learner_absent or any(_may_be_ahead(core, check, peer) for peer in core.peers.values())


def _may_be_ahead(core: Core, check: LossCheck, peer: PeerState) -> bool:
    """Return True if the peer has not replied to this check, or can read more of this cluster's log."""
    status = peer.status
    if status is None or peer.echo != check.nonce:
        return True  # It will reply or disconnect.
    last = (
        Cursor(status.last.term, status.first_corrupt - 1) if status.first_corrupt else status.last
    )
    # A peer that has declared the loss itself cannot continue the cluster, however long its log is.
    can_continue = peer.cluster_id == core.cluster_id and not status.lost
    return can_continue and core.log.last_cursor.is_behind(last)
