"""Who stands, and who gets a vote (thesis §3.4, §3.10, §4.2)."""

from __future__ import annotations

from mosaik.consensus import step
from mosaik.consensus.faults import corrupt_tail as suspect
from mosaik.consensus.membership import leave as leaving
from mosaik.consensus.membership import reconfigure as changes
from mosaik.consensus.messages import RequestVote, RequestVoteReply, TimeoutNow, Vote
from mosaik.consensus.raft import election
from mosaik.consensus.state.core import Standing
from mosaik.primitives.membership import Member, Role
from mosaik.primitives.position import Cursor
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import ask, core_of, do, group, said, tell
from tests.consensus.transcript import Transcript

__all__: list[str] = []


def request(transcript: Transcript, number: int, *, pre: bool, forced: bool = False) -> RequestVote:
    """What a node that stands in the term after the present one says."""
    core = core_of(transcript, number)
    return RequestVote(core.term + 1, core.log.last_cursor, pre_vote=pre, forced=forced)


def vote(transcript: Transcript, candidate: int, voter: int, asked: RequestVote) -> Vote:
    (reply,) = [
        body
        for body in tell(transcript, candidate, voter, asked)
        if isinstance(body, RequestVoteReply)
    ]
    return reply.vote


# -- without a vote of its own -----------------------------------------------------------------------


def lead_past_a_learner(*, damaged: bool) -> None:
    """n1 was about to make n4 a voter, and only n1 knows. The next leader reaches n4 alone, and is lost."""
    transcript = group(1, 2, 3)
    do(transcript, "node 4", "bond all", "run 0.3")
    while len(core_of(transcript, 1).configuration.voters) == 3:
        do(transcript, "deliver", "tick 0.05")
    do(transcript, "deliver persist=1", "drop all", "crash 1", "tick 1", "drop all", "stand 2")
    do(transcript, *["deliver 2>3", "deliver persist=3", "deliver 3>2", "deliver persist=2"] * 2)
    assert core_of(transcript, 2).is_leader
    do(transcript, "deliver 2>4 persist=4", "drop all", "crash 2", "start 1")
    newest = core_of(transcript, 4).log.last_cursor
    assert newest > core_of(transcript, 1).log.last_cursor
    if damaged:
        do(transcript, "crash 4", f"damage 4 {newest.index}", "start 4")
    do(transcript, "bond 1 3 4", "run 10")
    assert core_of(transcript, 1).is_leader


@rule(
    "a learner that was sent more than any voter has left keeps nobody from leading",
    bug(
        "it asks for all that it holds",
        (suspect._vouched_for, "if core.is_voter:", "if True:"),
    ),
)
def a_learner_ahead_of_the_voters_votes_for_them() -> None:
    lead_past_a_learner(damaged=False)


@rule(
    "nor does one whose newest entries cannot be read any more",
    bug("it asks for what it cannot read", (suspect.lacks_nothing, " or _never_counted(core)", "")),
)
def a_damaged_learner_votes_for_them() -> None:
    lead_past_a_learner(damaged=True)


@rule(
    "one that cannot read the configuration which gave it a vote is none of them",
    bug("it takes itself for a learner", (suspect._never_counted, "bool(voters) and ", "")),
)
def a_promotion_that_is_damaged_has_counted() -> None:
    """n1 and n3 commit a command. n3 loses it, and its promotion; n2 never had it, and may not lead."""
    transcript = group(1, 2)
    do(transcript, "node 3", "bond all", "run 3")
    promotion = core_of(transcript, 3).config_index
    assert core_of(transcript, 3).is_voter
    do(
        transcript,
        "crash 2",
        "submit 1 a",
        "run 0.2",
        "crash 1",
        "crash 3",
        f"damage 3 {promotion}",
    )
    do(transcript, "start 2", "start 3", "bond 2 3", "run 10")
    assert not core_of(transcript, 3).is_voter
    assert not core_of(transcript, 2).is_leader


def demote(*, after: str = "tick 0") -> tuple[Transcript, int]:
    """One of four voters becomes a learner, as in a log of an earlier version.

    The leader tells no other voter of that, nor of what happened just before, and is gone.
    """
    transcript = group(1, 2, 3, 4)
    leader, demoted = core_of(transcript, 1), 3
    do(transcript, after)
    learner = Member(core_of(transcript, demoted).me, Role.LEARNER, observer=True)
    changes.propose(leader, leader.configuration.with_member(learner))
    ask(transcript, 1)
    do(transcript, *[f"deliver persist=1 1>{demoted} persist={demoted}"] * 2, "drop all", "crash 1")
    assert not core_of(transcript, demoted).is_voter
    return transcript, demoted


@rule(
    "nor does a voter that alone knows that it has lost its vote",
    bug(
        "it asks for the configuration that says so",
        (suspect._vouched_for, "core.config_index - 1", "core.config_index"),
    ),
)
def whoever_alone_knows_of_its_demotion_votes_for_them() -> None:
    transcript, demoted = demote()
    asked = request(transcript, 2, pre=True, forced=True)
    assert vote(transcript, 2, demoted, asked) is Vote.GRANTED


@rule(
    "who has no vote any more still stands for what it confirmed while it had one (§3.6.1)",
    bug(
        "it votes for anybody",
        (
            suspect._vouched_for,
            "return Cursor(core.log.term_at(index) or 0, index)",
            "return Cursor()",
        ),
    ),
)
def a_learner_knows_what_was_committed_before_it_was_one() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "node 4", "bond all", "run 0.3", "submit 1 a", "run 0.1")
    learner = core_of(transcript, 4)
    assert not learner.is_voter
    assert learner.config_index < learner.log.last_index
    before = learner.config_index - 1
    for last, expected in ((before - 1, Vote.DENIED), (before, Vote.GRANTED)):
        asked = RequestVote(2, Cursor(1, last), pre_vote=True, forced=True)
        assert vote(transcript, 3, 4, asked) is expected


# -- stickiness -------------------------------------------------------------------------------------


@rule(
    "who heard from a leader within an election timeout refuses votes and does not read the term (§4.2.3)",
    bug(
        "only pre-votes are refused",
        (
            election.on_vote_request,
            "if not request.forced and shields_leader(core):",
            "if request.pre and not request.forced and shields_leader(core):",
        ),
    ),
    bug(
        "only votes are refused",
        (
            election.on_vote_request,
            "if not request.forced and shields_leader(core):",
            "if not request.pre and not request.forced and shields_leader(core):",
        ),
    ),
    bug(
        "the term is read first",
        (
            election.on_vote_request,
            "if not request.forced and shields_leader(core):",
            "if request.term > core.term and not request.pre:\n"
            "        core.adopt_term(request.term)\n"
            "    if not request.forced and shields_leader(core):",
        ),
    ),
    bug(
        "nobody is shielded",
        (election.shields_leader, "core.leader is not None and (", "False and ("),
    ),
)
def a_follower_shields_its_leader() -> None:
    for pre in (False, True):
        transcript = group(1, 2, 3)
        do(transcript, "tick 0.26", "deliver", "drop all")
        assert vote(transcript, 3, 2, request(transcript, 3, pre=pre)) is Vote.DENIED
        assert core_of(transcript, 2).term == 1
        assert core_of(transcript, 2).leader == core_of(transcript, 1).me


@rule(
    "a leader that still has its quorum is not deposed by one that cannot hear it (§4.2.3)",
    bug(
        "a leader does not shield itself",
        (election.shields_leader, "if core.is_leader:", "if False:"),
    ),
)
def a_leader_shields_itself() -> None:
    for pre in (False, True):
        transcript = group(1, 2, 3)
        assert vote(transcript, 3, 1, request(transcript, 3, pre=pre)) is Vote.DENIED
        assert core_of(transcript, 1).is_leader
        assert core_of(transcript, 1).term == 1


@rule(
    "whom the leader itself told to stand is refused for no leader's sake (§3.10)",
    bug(
        "such a candidate is refused too",
        (
            election.on_vote_request,
            "if not request.forced and shields_leader(core):",
            "if shields_leader(core):",
        ),
    ),
)
def a_candidate_that_was_told_to_stand_is_heard() -> None:
    transcript = group(1, 2, 3)
    assert vote(transcript, 3, 2, request(transcript, 3, pre=False, forced=True)) is Vote.GRANTED


@rule(
    "silence of an election timeout ends the shielding, or nobody would ever follow a dead leader",
    bug(
        "a leader is shielded for ever",
        (
            election.shields_leader,
            "core.now < core.leader_heard + core.parameters.election_timeout",
            "core.leader_heard > 0.0",
        ),
    ),
)
def a_silent_leader_is_not_shielded() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2,3", "tick 1", "drop all")
    assert vote(transcript, 3, 2, request(transcript, 3, pre=True)) is Vote.GRANTED


@rule(
    "a bond that is lost is no death: the leader is shielded on (§4.2.3)",
    bug("it is taken for one", (step._handle, "if item.died and core.leader", "if core.leader")),
)
def a_lost_bond_is_no_death() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "unbond 1 2")
    assert vote(transcript, 3, 2, request(transcript, 3, pre=True)) is Vote.DENIED
    do(transcript, "bond 1 2", "deliver", "unbond 1 2 died")
    assert vote(transcript, 3, 2, request(transcript, 3, pre=True)) is Vote.GRANTED


# -- terms ------------------------------------------------------------------------------------------


@rule(
    "no vote is given in a term that has passed (§3.4)",
    bug("it is given", (election.on_vote_request, "if request.term < core.term:", "if False:")),
    bug("a pre-vote is", (election.on_vote_request, "if request.term <= core.term:", "if False:")),
)
def no_vote_in_the_past() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "transfer 1 2", "run 1", "cut 1/2,3", "cut 2/1,3", "tick 1", "repair")
    core = core_of(transcript, 3)
    assert core.term == 2
    core.voted_for = None
    for pre in (False, True):
        asked = RequestVote(1, core.log.last_cursor, pre_vote=pre)
        assert vote(transcript, 1, 3, asked) is Vote.DENIED
    assert core.voted_for is None


@rule(
    "a vote counts in the term in which it was given (§3.4)",
    bug(
        "it counts later on",
        (
            election.on_vote_reply,
            "core.standing is standing and reply.term == core.term",
            "core.standing is standing",
        ),
    ),
)
def no_vote_is_kept_for_later() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2,3", "tick 1.6", "drop all", "stand 2", "deliver 2>3 3>2 persist=2")
    core = core_of(transcript, 2)
    assert (core.standing, core.term) == (Standing.CANDIDATE, 2)
    tell(transcript, 3, 2, RequestVoteReply(1, Vote.GRANTED))
    assert core.standing is Standing.CANDIDATE


# -- who stands -------------------------------------------------------------------------------------


@rule(
    "a replica that is no voter in its own log votes when it is asked: the candidate's log may say more "
    "(§4.2.2)",
    bug(
        "only voters vote",
        (
            election.may_grant,
            "return free and",
            "return free and core.is_voter and",
        ),
    ),
)
def a_learner_votes_when_it_is_asked() -> None:
    transcript = group(1, 2)
    do(transcript, "node 3 observer", "bond all", "run 1", "cut 1/2,3", "tick 1", "drop all")
    assert not core_of(transcript, 3).is_voter
    assert vote(transcript, 2, 3, request(transcript, 2, pre=True)) is Vote.GRANTED
    assert vote(transcript, 2, 3, request(transcript, 2, pre=False)) is Vote.GRANTED


@rule(
    "a replica that is no voter in its own log does not stand, not even when it is told to",
    bug(
        "whoever hears nothing stands",
        (election.may_stand, "core.able and _may_count(core) and not", "core.able and not"),
    ),
)
def a_learner_does_not_stand() -> None:
    transcript = group(1, 2)
    do(transcript, "node 3 observer", "bond all", "run 1")
    core = core_of(transcript, 3)
    tell(transcript, 1, 3, TimeoutNow(core.term))
    assert core.standing is Standing.FOLLOWER
    lines = do(transcript, "cut 3/1,2", "run 5")
    assert not said(lines, "n3 is"), lines
    assert core.standing is Standing.FOLLOWER


@rule(
    "but one that may still have its vote does: nobody else may hold what it helped to commit (§4.2.2)",
    bug(
        "only a voter of its newest configuration stands",
        (election._may_count, " or core.me in core.marks.previous_configuration.voters", ""),
    ),
    bug(
        "it goes on leading",
        (leaving.tick, " or (core.is_leader and not core.is_voter)", ""),
    ),
)
def whoever_alone_knows_of_its_demotion_stands() -> None:
    transcript, demoted = demote(after="submit 1 a")
    lines = do(transcript, "run 10")
    assert said(lines, f"n{demoted} is leader"), lines
    assert core_of(transcript, 2).commit == core_of(transcript, demoted).log.last_index
    assert not core_of(transcript, demoted).is_voter
    assert not core_of(transcript, demoted).is_leader


# -- handing over -----------------------------------------------------------------------------------


@rule(
    "only the present leader may tell a voter to stand (§3.10)",
    bug(
        "anybody may",
        (election.on_timeout_now, "core.leader in (None, sender) and ", ""),
    ),
)
def only_the_leader_tells_to_stand() -> None:
    transcript = group(1, 2, 3)
    core = core_of(transcript, 2)
    tell(transcript, 3, 2, TimeoutNow(core.term))
    assert (core.standing, core.term) == (Standing.FOLLOWER, 1)
    tell(transcript, 1, 2, TimeoutNow(core.term))
    assert core.standing is Standing.CANDIDATE


@rule(
    "a voter is told to stand in the present term: what was said in an earlier one is over (§3.10)",
    bug(
        "in any term",
        (election.on_timeout_now, "message.term == core.term and ", ""),
    ),
)
def nobody_is_told_to_stand_by_the_past() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "transfer 1 2", "run 1", "transfer 2 1", "run 1")
    core = core_of(transcript, 2)
    assert core_of(transcript, 1).is_leader
    term = core.term
    for earlier in (1, term - 1):
        tell(transcript, 1, 2, TimeoutNow(earlier))
        assert (core.standing, core.term) == (Standing.FOLLOWER, term)
