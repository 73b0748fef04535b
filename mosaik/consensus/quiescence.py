"""Quiescence: when the replica of an idle group may stop its timers and heartbeats, and how it resumes.

Theory of operation
-------------------
An idle group only exchanges heartbeats, which show that the peers are alive and change nothing else. A
driver that knows by other means that they are alive may stop stepping the replica for as long as
`idle_until` allows. Its next step must begin with `Resumed`, which says when each peer was last known to
be alive. The timers then continue as if a heartbeat had been exchanged at that time.

A driver may also stop the timers of a replica without a leader, to limit its node's elections. `Resumed`
then restarts an election timer that has expired, so that the replica votes and does not campaign.

Safety does not depend on any of this. To the core, a quiescent period is a pause between two steps, and
`Resumed` moves only timers. It confirms no round, so a read still needs replies from a quorum.
"""

from math import inf

from mosaik.consensus.inputs import Resumed
from mosaik.consensus.membership.reconfigure import CAUGHT_UP_HEARTBEATS, needs_heartbeat
from mosaik.consensus.raft import follower, leader
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.peers import Progress
from mosaik.consensus.state.quorum import has_majority
from mosaik.primitives.membership import Replica


def idle_until(core: Core) -> float | None:
    """Return until when the replica has nothing to do but heartbeats, or None if it has other work."""
    log, reads = core.log, core.reads
    is_stored = core.commit_index == log.stable == log.last.index and not core.outbox.is_writing
    has_requests = reads.queued or reads.pending or reads.forwarded or core.proposals.deferred
    if not core.is_steady or not is_stored or has_requests:
        return None
    return _leader_idle_until(core) if core.is_leader else inf


def _leader_idle_until(core: Core) -> float | None:
    progress = core.leader.progress
    bonded = {replica: each for replica, each in progress.items() if core.is_bonded(replica)}
    if len(bonded) < len(core.peers):
        return None  # A peer may want to join, or belong to another cluster.
    if not has_majority(core.configuration.voters, {core.me, *bonded}):
        return None
    if not all(_is_up_to_date(core, replica, each) for replica, each in bonded.items()):
        return None
    if needs_heartbeat(core):
        return None
    # A member without a bond counts as silent after one timeout, and as dead after another.
    own, absent = core.parameters, [each for r, each in progress.items() if r not in bonded]
    timeouts = [own.dead_voter_timeout]
    if len(core.configuration.members) > len(core.configuration.voters):
        timeouts.append(own.election_timeout)  # Only a learner's promotion depends on it.
    # The margin lets a heartbeat that follows the timeout act on it.
    margin = 2 * own.heartbeat_interval
    ends = [each.last_heard + timeout for each in absent for timeout in timeouts]
    until = min((end for end in ends if core.now < end + margin), default=inf)
    until = min(until, core.clock.step_due)
    return until if until > core.now else None


def _is_up_to_date(core: Core, replica: Replica, progress: Progress) -> bool:
    """Return True if the leader may stop sending heartbeats to a member.

    The member must have acknowledged the whole log and replied recently. A member without a vote must also
    have been caught up for as many heartbeats as its promotion to voter requires.
    """
    is_counted = progress.catch_up.heartbeats >= CAUGHT_UP_HEARTBEATS
    return (
        progress.match_index == progress.sent_commit == core.commit_index
        # A live node is not enough: the member's replica must have replied since the last wake-up.
        and progress.acked_round > core.leader.resumed_round
        and progress.last_heard >= core.now - core.parameters.election_timeout
        and core.is_reachable(replica)
        and (is_counted or replica in core.configuration.voters)
    )


def on_resumed(core: Core, resumed: Resumed) -> None:
    """Continue the timers from the times at which the peers were last known to be alive."""
    heard = dict(resumed.heard)
    leader.on_resumed(core, heard)
    follower.on_resumed(core, heard)
