"""Recovery from unreadable entries at the end of the log that may have been committed (`GroupLog.suspect`).

Theory of operation
-------------------
Past the last entry that was certainly acknowledged, a torn write and media corruption look the same. The
replica cannot tell whether it helped to commit the unreadable entries. So it does not campaign, and its
acknowledgements do not count towards a quorum. It votes only for a candidate that must have everything this
replica helped to commit (`is_log_acceptable`). This state ends in one of three ways:

* A leader supplies the missing entries (`check_repaired`).
* The logs of candidates prove that no majority can have stored the tail (`on_request_vote`). It was therefore
  never committed, and is discarded. This is the rule of protocol-aware recovery (Alagappan et al., FAST
  2018). Without it, two voters could never elect a leader if the one that is ahead tore its last write.
* The replica is the only member and the tail holds no configuration, so no other replica depends on the
  entries (`on_start`).
"""

from mosaik.consensus.effects import EventKind
from mosaik.consensus.inputs import RecoveredState
from mosaik.consensus.messages import RequestVote
from mosaik.consensus.raft import election, follower
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.quorum import committed_index, has_majority
from mosaik.primitives.membership import Replica
from mosaik.primitives.position import Cursor


def on_start(core: Core, recovered: RecoveredState) -> None:
    """Report a suspect tail at startup. Discard it if this replica is the only member."""
    if not core.suspect:
        return
    problem = f"entries {core.log.last_index + 1} to {core.suspect} are corrupt"
    if all(index <= core.log.last_index for index in recovered.hard_state.configs):
        # The tail contains no configuration, so the current voters decided on all of it.
        core.recovery.tail_voters = core.configuration.voters
        if [member.replica for member in core.configuration.members] == [core.me]:
            detail = f"{problem} and were discarded: this replica is the only member"
            core.report(EventKind.SUSPECT_TAIL, detail)
            core.discard_suspect_tail()
            return
    if core.is_sole_voter:
        # Learners may have applied the entries. But a learner can lead only if a corrupt entry promoted it.
        remedy = "if there is no other voter, run `mosaik recover plan`"
    else:
        remedy = "this replica neither leads nor counts towards quorums until a leader repairs them"
    core.report(EventKind.SUSPECT_TAIL, f"{problem}: {remedy}")


def check_repaired(core: Core) -> None:
    """Let the replica count towards quorums again, once the leader has replaced its unreadable entries.

    The log must again have every entry that this replica acknowledged.

    A committed entry of an earlier term precedes the first entry of the current term (Leader Completeness).
    So it is enough to match the leader up to an entry of the current term. The exception is a tail that was
    acknowledged in this very term: the leader may still count it, so the log must reach its old length.
    """
    if not core.suspect:
        return
    index = follower.durable_match_index(core)
    if core.term > core.recovery.ack_term:
        repaired = core.log.term_at(index) == core.term
    else:
        repaired = index >= core.suspect
    if repaired:
        core.clear_suspect("the leader repaired the corrupt entries")


def is_log_acceptable(core: Core, candidate: Replica, request: RequestVote) -> bool:
    """Return True if a replica with a suspect tail may grant this vote or pre-vote."""
    return _has_committed_entries(core, candidate, request) or (
        request.pre_vote and _needs_log_end(core, candidate)
    )


def _has_committed_entries(core: Core, candidate: Replica, request: RequestVote) -> bool:
    """Return True if the candidate must have every entry that this replica helped to commit (§3.6.1)."""
    if _was_learner(core):
        return election.is_up_to_date(core, request)
    return (
        not request.last.is_behind(core.recovery.tail_end)
        or _has_led_since(core, request)
        or _lacks_only_uncommitted(core, candidate, request.last)
    )


def _was_learner(core: Core) -> bool:
    """Return True if this replica had no vote when the unreadable entries were written.

    Its copy of them then never counted towards a commit.
    """
    voters = core.recovery.tail_voters
    return bool(voters) and core.me not in voters and not core.is_voter


def _has_led_since(core: Core, request: RequestVote) -> bool:
    """Return True if the candidate was leader when the unreadable entries were acknowledged, or later.

    A leader has all entries that were committed up to its term. This helps when the length of the tail is
    unknown and the maximum is assumed. It holds only within the leader's process: after a restart its log may
    end before entries that its followers acknowledged.
    """
    return request.last_led_term >= core.recovery.ack_term


def _lacks_only_uncommitted(core: Core, candidate: Replica, last: Cursor) -> bool:
    """Return True if no majority can have stored the entries after the candidate's ``last``.

    The candidate did not help to commit them, or it would still have them (Leader Completeness). Neither did
    a voter whose log is known to end no later. All other voters may have. So if there are two voters, the
    suspect one can always vote for the other.
    """
    voters, log_ends = core.recovery.tail_voters, core.recovery.log_ends
    if candidate not in voters or last.is_behind(core.log.last_cursor):
        return False
    possible_holders = [
        voter
        for voter in voters
        if voter != candidate and (voter not in log_ends or last.is_behind(log_ends[voter]))
    ]
    return not has_majority(voters, possible_holders)


def _needs_log_end(core: Core, candidate: Replica) -> bool:
    """Return True if a candidate should get a pre-vote only so that it enters a new term.

    Only from a later term does the end of its log show whether the unreadable entries can have been
    committed. Granting a pre-vote is harmless. It is done once per candidate, or else two voters that cannot
    elect a leader would increase their term without end.
    """
    return candidate in core.recovery.tail_voters and candidate not in core.recovery.log_ends


def on_request_vote(core: Core, candidate: Replica, request: RequestVote) -> None:
    """Record where a candidate's log ends, and discard the tail if no majority can have stored it.

    The candidate must be in a later term than any in which the tail was acknowledged. It can then no longer
    receive the tail from a leader that still counts this replica's copy. If it had ever stored a committed
    entry of the tail, it would still have that entry (Leader Completeness).
    """
    state, term = core.recovery, _current_term_of(request)
    if not core.suspect or candidate not in state.tail_voters or term <= state.ack_term:
        return
    state.log_ends.setdefault(candidate, request.last)
    # Compare with the store, not with memory. The next write would skip entries that are only in memory.
    if _highest_possible_commit(core) <= core.log.submitted:
        # In the old term, a shorter log would look like a rollback.
        if term > core.term:
            core.advance_term(term)
        core.clear_suspect("the corrupt entries were never committed and were discarded")


def _current_term_of(request: RequestVote) -> int:
    """Return the term that the candidate has entered. A pre-vote asks about the one after it."""
    return request.term - 1 if request.pre_vote else request.term


def _highest_possible_commit(core: Core) -> int:
    """Return the highest index that a majority of the voters may have stored.

    A voter whose log is unknown is assumed to have all the entries that are unreadable here.
    """
    voters, log_ends = core.recovery.tail_voters, core.recovery.log_ends
    ends = {voter: log_ends[voter].index if voter in log_ends else core.suspect for voter in voters}
    return committed_index(voters, ends)
