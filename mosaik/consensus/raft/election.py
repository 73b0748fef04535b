"""Elections: who stands, who votes for whom, and when (thesis §3.4, §4.2.3, §9.6).

Theory of operation
-------------------
A voter whose election timer runs out first asks whether it *could* win (a pre-vote, which changes
nobody's term) and only then enters a new term. A voter that heard from a leader within the shortest
election timeout refuses both, without even looking at the term: a replica that merely cannot hear the
leader disturbs nobody.

A leader's process that dies closes its sockets, and that is evidence, not silence. A voter that sees
it stops shielding that leader and stands after a rank-dependent moment instead of a full timeout; when
the vote splits, it tries again after a short random one. Those who still hear the leader go on
refusing, so that one broken link changes nothing.
"""

from __future__ import annotations

from typing import Final

from mosaik.consensus.faults import corrupt_tail as suspect
from mosaik.consensus.faults import rollback as acked_positions
from mosaik.consensus.membership import bootstrap as genesis
from mosaik.consensus.messages import RequestVote, RequestVoteReply, TimeoutNow, Vote
from mosaik.consensus.raft import leader as replication
from mosaik.consensus.state.core import Core, Standing, status_of
from mosaik.consensus.state.quorum import Outcome, vote_outcome
from mosaik.primitives.membership import Replica
from mosaik.primitives.position import Cursor

__all__ = [
    "become_candidate",
    "leader_died",
    "may_grant",
    "on_timeout_now",
    "on_vote_reply",
    "on_vote_request",
    "renew",
    "shields_leader",
    "start_pre_vote",
    "tick",
]

#: A voter that saw the leader die waits its rank times this before it stands, in seconds.
RANK_DELAY: Final = 0.015
#: After a split, such a voter tries again after a random time in this range, in seconds.
HURRY_RETRY: Final = (0.020, 0.080)


def may_stand(core: Core) -> bool:
    """Only whose vote may count stands, and only with a store it can vouch for."""
    return core.able and _may_count(core) and not (core.lost or core.left or core.pristine)


def _may_count(core: Core) -> bool:
    """Whether this replica has a vote, or had one before a configuration that is perhaps not committed.

    Nobody else who is left may hold what it helped to commit (thesis §4.2.2).
    """
    if core.config_index <= core.commit:
        return core.is_voter
    return core.is_voter or core.me in core.summary.previous_configuration.voters


def tick(core: Core) -> None:
    """Stands when the election timer has run out."""
    if core.is_leader or core.now < core.election_due:
        return
    if not may_stand(core):
        if core.leader is not None:
            core.become_follower(None)  # it fell silent, and whoever waits here has to hear of it
        core.election_due = float("inf")
        return
    start_pre_vote(core)


def arm(core: Core) -> None:
    """Starts the election timer of a voter that has none running."""
    if core.election_due == float("inf") and not core.is_leader and may_stand(core):
        core.reset_election_timer()


def start_pre_vote(core: Core) -> None:
    """Asks every voter whether it would vote for this one in the next term."""
    core.become_follower(None)
    p = core.parameters
    if core.now > core.leaderless_since + 2 * (p.election_timeout + p.election_timeout_jitter):
        away = [str(v) for v in core.configuration.voters if v != core.me and not core.bonded(v)]
        without = f" without {', '.join(away)}"
        if not core.divergent:  # then it is not this history that should go on
            without += "; if they are gone for good, see `mosaik recover`"
        core.lose_quorum(f"no leader could be elected{without if away else ''}")
    core.standing = Standing.PRE_CANDIDATE
    core.votes = {core.me: True}
    _schedule_retry(core)
    _ask(
        core,
        RequestVote(core.term + 1, core.log.last_cursor, pre_vote=True, last_led_term=core.led),
    )
    _count(core)


def become_candidate(core: Core, *, forced: bool = False) -> None:
    """Enters a new term and votes for itself (thesis §3.4)."""
    core.adopt_term(core.term + 1)
    core.standing = Standing.CANDIDATE
    core.voted_for = core.me
    core.votes = {core.me: True}
    _schedule_retry(core)
    _ask(core, RequestVote(core.term, core.log.last_cursor, forced=forced, last_led_term=core.led))
    _count(core)


def renew(core: Core) -> None:
    """A leader enters a new term where a member cannot count in the present one, so that it can again.

    Else the group would go on with a copy less until somebody else dies, and would stand still then.
    """
    if not core.is_leader or core.now < core.heartbeat_due or not replication.quorum_heard(core):
        return
    if any(progress.uncounted for progress in core.progress.values()):
        become_candidate(core, forced=True)


def _schedule_retry(core: Core) -> None:
    if core.now < core.hurry_until:
        low, high = HURRY_RETRY
        core.election_due = core.now + low + (high - low) * core.rng.random()
    else:
        core.reset_election_timer()


def _ask(core: Core, request: RequestVote) -> None:
    for voter in core.configuration.voters:
        if voter != core.me:
            core.send(voter, request)


def shields_leader(core: Core) -> bool:
    """Whether this replica has heard from a living leader too recently to help replace it."""
    if core.is_leader:
        return True
    return core.leader is not None and (
        core.now < core.leader_heard + core.parameters.election_timeout
    )


def may_grant(core: Core, candidate: Replica, request: RequestVote) -> bool:
    """Whether the rules of thesis §3.4 and §3.6.1 let this replica vote for the candidate."""
    free = request.pre_vote or core.voted_for in (None, candidate)
    return free and suspect.lacks_nothing(core, candidate, request)


def on_vote_request(core: Core, sender: Replica, request: RequestVote) -> None:
    """Answers a candidate or pre-candidate."""
    if not request.forced and shields_leader(core):
        _reply(core, sender, request, Vote.DENIED, "hears a leader")
        if core.configuration.find(sender) is None:
            # Nobody else speaks to one that was removed: it learns from this whom to ask.
            core.send_peer(sender.peer, status_of(core))
        return
    suspect.hear_candidate(core, sender, request)
    if request.pre_vote:
        if request.term <= core.term:
            _reply(core, sender, request, Vote.DENIED, "term has passed")
        elif may_grant(core, sender, request) or suspect.wants_proof(core, sender):
            _reply(core, sender, request, Vote.GRANTED)
        else:
            _refuse(core, sender, request, "log is behind")
        return
    if request.term > core.term:
        core.adopt_term(request.term)
    if request.term < core.term:
        _reply(core, sender, request, Vote.DENIED, "term has passed")
    elif core.standing is Standing.FOLLOWER and may_grant(core, sender, request):
        _grant(core, sender)
        _reply(core, sender, request, Vote.GRANTED)
    else:
        _refuse(core, sender, request, "voted, or log is behind")


def _refuse(core: Core, sender: Replica, request: RequestVote, reason: str) -> None:
    """A replica that misses a tail cannot say how its log compares; whoever asks may want to know."""
    if core.suspect:
        _reply(core, sender, request, Vote.ABSTAINED, "store is suspect")
    else:
        _reply(core, sender, request, Vote.DENIED, reason)


def _grant(core: Core, candidate: Replica) -> None:
    if core.voted_for != candidate:
        core.voted_for = candidate
        core.mark_dirty()
    core.raise_floor(candidate, Cursor(core.term, 0))
    core.reset_election_timer()


def _reply(core: Core, sender: Replica, request: RequestVote, vote: Vote, reason: str = "") -> None:
    # A granted pre-vote speaks of the term it was asked about; everything else of our own.
    term = request.term if request.pre_vote and vote is Vote.GRANTED else core.term
    core.send(sender, RequestVoteReply(term, vote, request.pre_vote, reason, core.wall_ms))


def on_vote_reply(core: Core, sender: Replica, reply: RequestVoteReply) -> None:
    """Counts an answer to our own candidacy."""
    granted_pre = reply.pre_vote and reply.vote is Vote.GRANTED
    if reply.term > core.term and not granted_pre:
        core.adopt_term(reply.term)
        return
    if granted_pre:
        expected = core.standing is Standing.PRE_CANDIDATE and reply.term == core.term + 1
    else:
        standing = Standing.PRE_CANDIDATE if reply.pre_vote else Standing.CANDIDATE
        expected = core.standing is standing and reply.term == core.term
    if not expected:
        return
    core.clock.note_wall_clock(sender, reply.wall_ms)
    if reply.vote is Vote.GRANTED and not reply.pre_vote:
        core.raise_floor(sender, Cursor(reply.term, 0))
    count_vote(core, sender, reply.vote is Vote.GRANTED)


def count_vote(core: Core, voter: Replica, granted: bool) -> None:
    """Records one vote and acts on the outcome.

    Not that of a store that was rolled back: it may have voted for, or held, what it forgot.
    """
    if acked_positions.doubtful(core, voter):
        acked_positions.object_to(
            core, voter
        )  # it is wrong if an old status came late; then it says so
        return
    if core.votes.get(voter) is not True:
        core.votes[voter] = granted
    _count(core)


def _count(core: Core) -> None:
    voters = core.configuration.voters
    if vote_outcome(voters, core.votes) is not Outcome.WON:
        # A lost or split vote waits for its retry: standing down at once would gain nothing.
        return
    if core.standing is Standing.PRE_CANDIDATE:
        become_candidate(core)
    elif core.standing is Standing.CANDIDATE:
        replication.become_leader(core)


def on_timeout_now(core: Core, sender: Replica, message: TimeoutNow) -> None:
    """The leader asks this replica to stand at once (thesis §3.10).

    One that has just started may hear this from him before anything else, and so not know yet that he leads.
    """
    if message.term == core.term and core.leader in (None, sender) and may_stand(core):
        become_candidate(core, forced=True)


def leader_died(core: Core) -> None:
    """The leader's process was seen to die: stand after a moment that depends on our rank."""
    dead, core.leader_heard = core.leader, float("-inf")
    core.hurry_until = core.now + core.parameters.election_timeout
    core.online = False
    if may_stand(core):
        rank = sum(voter < core.me for voter in core.configuration.voters if voter != dead)
        core.election_due = core.now + rank * RANK_DELAY * core.parameters.reluctance


def stand_for_genesis(core: Core) -> None:
    """The proposer of an attempt is a candidate of term 1, in which every acceptance is a vote."""
    core.standing = Standing.CANDIDATE
    core.votes = {core.me: True}
    core.reset_election_timer()
    genesis.propose_to_all(core)
    _count(core)
