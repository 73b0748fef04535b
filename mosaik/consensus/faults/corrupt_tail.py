"""A damaged tail: what this replica once held, perhaps acknowledged, and cannot read any more.

Theory of operation
-------------------
Beyond what was certainly acknowledged, a torn write and rot look alike. So a replica whose tail is damaged
neither leads nor counts, and votes only for a candidate that can lack nothing which this replica helped to
commit (`lacks_nothing`). Three things end that:

* a leader supplies what is missing (`regain`);
* the candidates prove that no majority can ever have held it (`hear_candidate`): then it was never committed,
  and is cut. This is the rule of protocol-aware recovery (Alagappan and others, FAST 2018). Without it two
  voters, of which one tore its last write and so is ahead of the other, could never elect anybody again;
* it is the only member, and nobody else ever saw an entry acknowledged (`face`).
"""

from __future__ import annotations

from mosaik.consensus.effects import EventKind
from mosaik.consensus.inputs import RecoveredState
from mosaik.consensus.messages import RequestVote
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.quorum import committed_index, has_majority
from mosaik.primitives.membership import Replica
from mosaik.primitives.position import Cursor

__all__ = ["face", "hear_candidate", "lacks_nothing", "regain", "wants_proof"]


def lacks_nothing(core: Core, candidate: Replica, request: RequestVote) -> bool:
    """Whether a candidate holds whatever this replica helped to commit (thesis §3.6.1).

    So does one whose log reaches the place that our own once reached, and one that has led the term in which
    the damaged entries were acknowledged, or a later one. That helps where nobody knows how far they reached,
    and the most is assumed. It counts for the leader's own process only: after a restart its log may end
    before what others have acknowledged.

    Of a shorter one it is enough that no majority can have held what it lacks. The candidate did not: had it
    helped to commit an entry, it would hold it still (Leader Completeness). Nor did a voter whose log it is
    not behind. All others may have. So of two voters a damaged one can always vote for the other.
    """
    last = request.last
    if not core.suspect or _never_counted(core):
        return not last.is_behind(_vouched_for(core))
    if not last.is_behind(core.suspect_cursor) or request.last_led_term >= core.suspect_term:
        return True
    voters = core.suspect_voters
    if candidate not in voters or last.is_behind(core.log.last_cursor):
        return False
    others = [voter for voter in voters if voter != candidate]
    return not has_majority(
        voters,
        [each for each in others if each not in core.reached or last.is_behind(core.reached[each])],
    )


def _vouched_for(core: Core) -> Cursor:
    """The last entry that this replica's copy can have helped to commit.

    Of one without a vote it stands before the configuration which says so. Whoever asks it all the same has
    another configuration, and among those whom it needs is one who knows what was committed since, and
    refuses. If a learner refused for an entry that perhaps nobody else has any more, it could keep the voters
    from ever electing a leader (``docs/explanation/membership.md``).
    """
    if core.is_voter:
        return core.log.last_cursor
    index = max(core.config_index - 1, core.log.last_pruned.index)
    return Cursor(core.log.term_at(index) or 0, index)


def _never_counted(core: Core) -> bool:
    """Whether the damaged tail is that of a learner: nothing in it was committed with this copy."""
    voters = core.suspect_voters
    return bool(voters) and core.me not in voters and not core.is_voter


def face(core: Core, recovered: RecoveredState) -> None:
    """Starts with a damaged tail: cuts it if it can have mattered to nobody, and says so either way."""
    damaged = f"entries {core.log.last_index + 1} to {core.suspect} are damaged"
    if all(index <= core.log.last_index for index in recovered.hard_state.configs):
        # No damaged entry admitted anybody, so the configuration that is known decided about all of them.
        core.suspect_voters = core.configuration.voters
        if [member.replica for member in core.configuration.members] == [core.me]:
            core.report(
                EventKind.SUSPECT_TAIL, f"{damaged} and were cut: this replica is the only member"
            )
            core.forget_tail()
            return
    if core.configuration.voters == (core.me,):
        # Learners may have them, and have applied them; but no learner leads, unless a damaged entry made it
        # a voter.
        way_out = "if nobody else votes, `mosaik recover plan` has to say how to go on"
    else:
        way_out = "this replica neither leads nor counts until a leader supplies them"
    core.report(EventKind.SUSPECT_TAIL, f"{damaged}: {way_out}")


def regain(core: Core) -> None:
    """Ends the suspicion once nothing can be missing that this replica once acknowledged.

    Whatever it acknowledged in earlier terms and was committed lies below the first entry of this one
    (Leader Completeness), so a log that agrees with the leader's up to such an entry lacks none of it.
    What it acknowledged in this very term, before the damage, may be counted by this leader still: then
    the log has to reach as far as it once did.
    """
    if not core.suspect:
        return
    agreed = min(core.matched, core.log.stable)
    if core.term > core.suspect_term:
        complete = core.log.term_at(agreed) == core.term
    else:
        complete = agreed >= core.suspect
    if complete:
        core.trust("the leader supplied the tail")


def wants_proof(core: Core, candidate: Replica) -> bool:
    """Whether this candidate could show something by entering a new term; a pre-vote for it binds nobody.

    Once for each, or two voters that can never elect anybody would raise their term for ever.
    """
    return bool(core.suspect) and candidate in core.suspect_voters and candidate not in core.reached


def hear_candidate(core: Core, candidate: Replica, request: RequestVote) -> None:
    """Learns from a candidate how far its log reached; cuts what no majority can have held.

    Once it is in a later term than any in which the damaged entries were acknowledged, it takes none of them
    any more from a leader that could still count our copy. Had it once held one that was committed, it would
    hold it still (Leader Completeness).
    """
    voters = core.suspect_voters
    entered = request.term - 1 if request.pre_vote else request.term
    if not core.suspect or candidate not in voters or entered <= core.suspect_term:
        return
    core.reached.setdefault(candidate, request.last)
    # Whoever has shown nothing may have held it all.
    held = {
        each: core.reached[each].index if each in core.reached else core.suspect for each in voters
    }
    # In memory there may be more by now, which the next write would pass over.
    if committed_index(voters, held) <= core.log.handed:
        # In the old term a shorter log would look like a disk that was rolled back.
        if entered > core.term:
            core.adopt_term(entered)
        core.trust("no majority can ever have held the tail, which was cut")
