"""Elections: which replicas campaign, and which candidates get a vote (thesis §3.4, §3.10, §4.2)."""

from msgspec import structs

from mosaik.consensus import EventKind, SnapshotReceived, step
from mosaik.consensus.faults import corrupt_tail
from mosaik.consensus.membership import leave, reconfigure
from mosaik.consensus.messages import (
    ClusterInfo,
    RequestVote,
    RequestVoteReply,
    Status,
    TimeoutNow,
    Vote,
)
from mosaik.consensus.raft import election, follower, leader
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.roles import RaftRole
from mosaik.primitives.membership import Member, Role
from mosaik.primitives.position import Cursor
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import (
    core_of,
    do,
    feed,
    group,
    in_flight,
    inject,
    matching,
    reports,
    view_of,
)
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, replaces, returns, skips, wraps

__all__: list[str] = []


def request_for(
    transcript: Transcript, number: int, *, pre: bool, forced: bool = False
) -> RequestVote:
    """Return the request that a node sends when it campaigns in the next term."""
    core = core_of(transcript, number)
    return RequestVote(core.term + 1, core.log.last_cursor, pre_vote=pre, forced=forced)


def vote(transcript: Transcript, candidate: int, voter: int, sent: RequestVote) -> Vote:
    (reply,) = [
        body
        for body in inject(transcript, candidate, voter, sent)
        if isinstance(body, RequestVoteReply)
    ]
    return reply.vote


# -- non-voters --------------------------------------------------------------------------------------


def elect_despite_learner_ahead(*, corrupt: bool) -> None:
    """Only n1 knows that it promoted n4. The next leader replicates only to n4, and then dies."""
    transcript = group(1, 2, 3)
    do(transcript, "node 4", "bond all", "run 0.3")
    while len(core_of(transcript, 1).configuration.voters) == 3:
        do(transcript, "deliver", "tick 0.05")
    do(transcript, "deliver persist=1", "drop all", "crash 1", "tick 1", "drop all", "campaign 2")
    do(transcript, *["deliver 2>3", "deliver persist=3", "deliver 3>2", "deliver persist=2"] * 2)
    assert core_of(transcript, 2).is_leader
    do(transcript, "deliver 2>4 persist=4", "drop all", "crash 2", "start 1")
    newest = core_of(transcript, 4).log.last_cursor
    assert newest > core_of(transcript, 1).log.last_cursor
    if corrupt:
        do(transcript, "crash 4", f"corrupt 4 {newest.index}", "start 4")
    do(transcript, "bond 1 3 4", "run 10")
    assert core_of(transcript, 1).is_leader


@rule(
    "a learner whose log is ahead of all remaining voters does not block an election",
    bug(
        "the learner compares its whole log",
        replaces(election._last_counted_position, lambda core: core.log.last_cursor),
    ),
)
def learner_ahead_of_voters_grants_vote() -> None:
    elect_despite_learner_ahead(corrupt=False)


@rule(
    "a learner with a suspect tail does not block an election",
    bug("the learner requires the unreadable entries", returns(corrupt_tail._was_learner, False)),
)
def learner_with_suspect_tail_grants_vote() -> None:
    elect_despite_learner_ahead(corrupt=True)


@rule(
    "a replica that cannot read its own promotion does not vote as a learner would",
    bug(
        "it assumes that it was a learner",
        edits(corrupt_tail._was_learner, "bool(voters) and ", ""),
    ),
)
def corrupt_promotion_still_counts_as_voter() -> None:
    """n1 and n3 commit a command. n3 loses it and its promotion. n2 never had it and must not lead."""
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
        f"corrupt 3 {promotion}",
    )
    do(transcript, "start 2", "start 3", "bond 2 3", "run 10")
    assert not core_of(transcript, 3).is_voter
    assert not core_of(transcript, 2).is_leader


def demote(*, after: str = "tick 0") -> tuple[Transcript, int]:
    """Demote one of four voters to a learner.

    The leader dies before it sends that change, or the entries before it, to any other voter.
    """
    transcript = group(1, 2, 3, 4)
    leader, demoted = core_of(transcript, 1), 3
    do(transcript, after)
    learner = Member(core_of(transcript, demoted).me, Role.LEARNER, observer=True)
    reconfigure.propose(leader, leader.configuration.with_member(learner))
    feed(transcript, 1)
    do(transcript, *[f"deliver persist=1 1>{demoted} persist={demoted}"] * 2, "drop all", "crash 1")
    assert not core_of(transcript, demoted).is_voter
    return transcript, demoted


@rule(
    "a voter that alone has stored its demotion does not block an election",
    bug(
        "it requires the entry that demoted it",
        edits(election._last_counted_position, "core.config_index - 1", "core.config_index"),
    ),
)
def demoted_voter_grants_vote_without_demotion_entry() -> None:
    transcript, demoted = demote()
    sent = request_for(transcript, 2, pre=True, forced=True)
    assert vote(transcript, 2, demoted, sent) is Vote.GRANTED


@rule(
    "a non-voter still requires the entries that it may have acknowledged as a voter (§3.6.1)",
    bug("it votes for any log", returns(election._last_counted_position, Cursor())),
)
def learner_requires_entries_before_its_configuration() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "node 4", "bond all", "run 0.3", "submit 1 a", "run 0.1")
    learner = core_of(transcript, 4)
    assert not learner.is_voter
    assert learner.config_index < learner.log.last_index
    before = learner.config_index - 1
    for last, expected in ((before - 1, Vote.DENIED), (before, Vote.GRANTED)):
        sent = RequestVote(2, Cursor(1, last), pre_vote=True, forced=True)
        assert vote(transcript, 3, 4, sent) is expected


# -- stickiness --------------------------------------------------------------------------------------


@rule(
    "a follower that heard from a leader within an election timeout rejects votes and ignores their "
    "term (§4.2.3)",
    bug(
        "only pre-votes are rejected",
        wraps(
            election.reject_in_lease,
            lambda original: (
                lambda core, sender, request: request.pre_vote and original(core, sender, request)
            ),
        ),
    ),
    bug(
        "only real votes are rejected",
        wraps(
            election.reject_in_lease,
            lambda original: (
                lambda core, sender, request: (
                    not request.pre_vote and original(core, sender, request)
                )
            ),
        ),
    ),
    bug(
        "the term is adopted first",
        edits(
            election.reject_in_lease,
            "if request.forced",
            "if request.term > core.term and not request.pre_vote:\n"
            "        core.advance_term(request.term)\n"
            "    if request.forced",
        ),
    ),
    bug("followers have no lease", returns(election._has_lease_expired, True)),
)
def follower_in_lease_rejects_votes() -> None:
    for pre in (False, True):
        transcript = group(1, 2, 3)
        do(transcript, "tick 0.26", "deliver", "drop all")
        assert vote(transcript, 3, 2, request_for(transcript, 3, pre=pre)) is Vote.DENIED
        assert core_of(transcript, 2).term == 1
        assert core_of(transcript, 2).leader_id == core_of(transcript, 1).me


@rule(
    "a leader that has a quorum is not deposed by a replica that cannot hear it (§4.2.3)",
    bug(
        "the leader has no lease",
        wraps(
            election.is_in_lease,
            lambda original: lambda core: not core.is_leader and original(core),
        ),
    ),
)
def leader_rejects_votes() -> None:
    for pre in (False, True):
        transcript = group(1, 2, 3)
        assert vote(transcript, 3, 1, request_for(transcript, 3, pre=pre)) is Vote.DENIED
        assert core_of(transcript, 1).is_leader
        assert core_of(transcript, 1).term == 1


@rule(
    "leader stickiness does not apply to a transfer target (§3.10)",
    bug(
        "a forced request is rejected too",
        wraps(
            election.reject_in_lease,
            lambda original: (
                lambda core, sender, request: original(
                    core, sender, structs.replace(request, forced=False)
                )
            ),
        ),
    ),
)
def forced_vote_overrides_lease() -> None:
    transcript = group(1, 2, 3)
    assert (
        vote(transcript, 3, 2, request_for(transcript, 3, pre=False, forced=True)) is Vote.GRANTED
    )


@rule(
    "leader stickiness ends after an election timeout, so that a dead leader can be replaced",
    bug("the lease never expires", returns(election._has_lease_expired, False)),
)
def lease_expires_after_election_timeout() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2,3", "tick 1", "drop all")
    assert vote(transcript, 3, 2, request_for(transcript, 3, pre=True)) is Vote.GRANTED


@rule(
    "after the leader's death, retries back off until slow votes can arrive",
    bug("the delay stays short", edits(election._campaign, "core.now + elapsed +", "core.now +")),
)
def fast_retry_backs_off_for_slow_votes() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "crash 1")
    survivors = core_of(transcript, 2), core_of(transcript, 3)
    deadline = survivors[0].now + survivors[0].parameters.election_timeout
    while not any(core.is_leader for core in survivors):
        do(transcript, "tick 0.05", "deliver 2>3 3>2", "tick 0.05", "deliver persist=2 persist=3")
    assert survivors[0].now < deadline


def with_reluctant(reluctant: str, ordinary: str) -> Transcript:
    """Return a cluster of three in which n1 leads."""
    transcript = Transcript()
    do(transcript, f"node {reluctant} reluctant expect=3", f"node {ordinary}", "bond all", "run 3")
    assert core_of(transcript, 1).is_leader
    return transcript


@rule(
    "after the leader's death, a reluctant voter campaigns last, even if the first attempt of another fails",
    bug("it keeps its rank", edits(election.on_leader_died, " + _head_start(core)", "")),
    bug("it only ranks last", edits(election._head_start, " + HEAD_START", "")),
)
def reluctant_voter_campaigns_last() -> None:
    transcript = with_reluctant("2", "1 3")
    do(transcript, "crash 1", "tick 0.02", "drop 3>2", "run 0.15")
    assert core_of(transcript, 3).is_leader
    assert core_of(transcript, 2).candidate.votes == {}


@rule(
    "a reluctant voter also retries after the others",
    bug("it retries as early", edits(election._campaign, " + _head_start(core)", "")),
)
def reluctant_voter_retries_last() -> None:
    transcript = with_reluctant("2", "1 3")
    do(transcript, "crash 1", "campaign 2", "campaign 3")
    ordinary, reluctant = core_of(transcript, 3), core_of(transcript, 2)
    assert reluctant.election_deadline > ordinary.election_deadline + election.FAST_RETRY[1]


@rule(
    "a reluctant voter that alone has the newest entry is elected well within an election timeout",
    bug("it waits for its timeout", returns(election._head_start, 3.0)),
)
def reluctant_voter_with_newest_log_is_elected() -> None:
    transcript = with_reluctant("2", "1 3")
    do(transcript, "cut 1/3", "submit 1 a", "deliver", "crash 1", "run 0.3")
    assert core_of(transcript, 2).is_leader


@rule(
    "equally reluctant voters give each other no head start",
    bug("they do", edits(election._head_start, "each <", "each <=")),
)
def equally_reluctant_voters_fail_over_at_once() -> None:
    transcript = with_reluctant("2 3", "1")
    do(transcript, "crash 1", "run 0.01")
    assert core_of(transcript, 2).is_leader


@rule(
    "a bond that times out is no evidence that the leader died (§4.2.3)",
    bug(
        "any lost bond ends the lease",
        wraps(
            step._on_unbonded,
            lambda original: lambda core, item: original(core, structs.replace(item, died=True)),
        ),
    ),
)
def lost_bond_does_not_end_lease() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "unbond 1 2")
    assert vote(transcript, 3, 2, request_for(transcript, 3, pre=True)) is Vote.DENIED
    do(transcript, "bond 1 2", "deliver", "unbond 1 2 died")
    assert vote(transcript, 3, 2, request_for(transcript, 3, pre=True)) is Vote.GRANTED


# -- terms -------------------------------------------------------------------------------------------


@rule(
    "no vote is granted for an earlier term (§3.4)",
    bug(
        "a vote is granted",
        edits(election.on_request_vote, "if request.term < core.term:", "if False:"),
    ),
    bug(
        "a pre-vote is granted",
        edits(election.on_request_vote, "if request.term <= core.term:", "if False:"),
    ),
)
def stale_term_gets_no_vote() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "transfer 1 2", "run 1", "cut 1/2,3", "cut 2/1,3", "tick 1", "heal")
    core = core_of(transcript, 3)
    assert core.term == 2
    core.voted_for = None
    for pre in (False, True):
        sent = RequestVote(1, core.log.last_cursor, pre_vote=pre)
        assert vote(transcript, 1, 3, sent) is Vote.DENIED
    assert core.voted_for is None


@rule(
    "a vote counts only in the term for which it was granted (§3.4)",
    bug(
        "it counts in later terms",
        wraps(
            election.on_request_vote_reply,
            lambda original: (
                lambda core, sender, reply: original(
                    core, sender, structs.replace(reply, term=max(reply.term, core.term))
                )
            ),
        ),
    ),
)
def stale_vote_is_not_counted() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2,3", "tick 1.6", "drop all", "campaign 2", "deliver 2>3 3>2 persist=2")
    core = core_of(transcript, 2)
    assert (core.role, core.term) == (RaftRole.CANDIDATE, 2)
    inject(transcript, 3, 2, RequestVoteReply(1, Vote.GRANTED))
    assert core.role is RaftRole.CANDIDATE


# -- campaigning -------------------------------------------------------------------------------------


@rule(
    "a non-voter replies to RequestVote, because the candidate may have a newer configuration (§4.2.2)",
    bug(
        "only voters grant votes",
        wraps(
            election.can_grant,
            lambda original: (
                lambda core, candidate, request, log_ok: (
                    core.is_voter and original(core, candidate, request, log_ok)
                )
            ),
        ),
    ),
)
def learner_grants_vote_when_asked() -> None:
    transcript = group(1, 2)
    do(transcript, "node 3 observer", "bond all", "run 1", "cut 1/2,3", "tick 1", "drop all")
    assert not core_of(transcript, 3).is_voter
    assert vote(transcript, 2, 3, request_for(transcript, 2, pre=True)) is Vote.GRANTED
    assert vote(transcript, 2, 3, request_for(transcript, 2, pre=False)) is Vote.GRANTED


@rule(
    "a non-voter does not campaign, even after TimeoutNow",
    bug("every member campaigns", returns(election._is_possibly_voter, True)),
)
def learner_does_not_campaign() -> None:
    transcript = group(1, 2)
    do(transcript, "node 3 observer", "bond all", "run 1")
    core = core_of(transcript, 3)
    inject(transcript, 1, 3, TimeoutNow(core.term))
    assert core.role is RaftRole.FOLLOWER
    lines = do(transcript, "cut 3/1,2", "run 5")
    assert not matching(lines, "n3 is"), lines
    assert core.role is RaftRole.FOLLOWER


@rule(
    "a voter whose demotion may be uncommitted still campaigns, because only it may have some entries "
    "(§4.2.2)",
    bug(
        "only voters of the newest configuration campaign",
        replaces(election._is_possibly_voter, lambda core: core.is_voter),
    ),
    bug(
        "it keeps leading as a non-voter",
        edits(leave.tick, " or (core.is_leader and not core.is_voter)", ""),
    ),
)
def voter_with_uncommitted_demotion_campaigns() -> None:
    transcript, demoted = demote(after="submit 1 a")
    lines = do(transcript, "run 10")
    assert matching(lines, f"n{demoted} is leader"), lines
    assert core_of(transcript, 2).commit_index == core_of(transcript, demoted).log.last_index
    assert not core_of(transcript, demoted).is_voter
    assert not core_of(transcript, demoted).is_leader


# -- TimeoutNow --------------------------------------------------------------------------------------


@rule(
    "only the current leader may send TimeoutNow (§3.10)",
    bug(
        "any sender is obeyed",
        wraps(
            election.on_timeout_now,
            lambda original: (
                lambda core, sender, message: original(core, core.leader_id or sender, message)
            ),
        ),
    ),
)
def timeout_now_from_non_leader_is_ignored() -> None:
    transcript = group(1, 2, 3)
    core = core_of(transcript, 2)
    inject(transcript, 3, 2, TimeoutNow(core.term))
    assert (core.role, core.term) == (RaftRole.FOLLOWER, 1)
    inject(transcript, 1, 2, TimeoutNow(core.term))
    assert core.role is RaftRole.CANDIDATE


@rule(
    "TimeoutNow is valid only in its own term (§3.10)",
    bug(
        "any term is obeyed",
        wraps(
            election.on_timeout_now,
            lambda original: (
                lambda core, sender, message: original(core, sender, TimeoutNow(core.term))
            ),
        ),
    ),
)
def timeout_now_of_earlier_term_is_ignored() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "transfer 1 2", "run 1", "transfer 2 1", "run 1")
    core = core_of(transcript, 2)
    assert core_of(transcript, 1).is_leader
    term = core.term
    for earlier in (1, term - 1):
        inject(transcript, 1, 2, TimeoutNow(earlier))
        assert (core.role, core.term) == (RaftRole.FOLLOWER, term)


@rule(
    "a pre-vote does not count as a vote, nor a vote in the next election",
    bug("they are kept", edits(election._campaign, "core.candidate.votes = {}", "pass")),
)
def each_campaign_counts_its_own_votes() -> None:
    transcript = group(1, 2, 3, 4, 5)
    do(transcript, "crash 1", "drop all", "campaign 2", "deliver 2>3 3>2 2>4 4>2")
    assert view_of(transcript, 2).role == "candidate"
    do(transcript, "deliver persist=2 2>3 persist=3 3>2", "drop all")
    do(transcript, "campaign 2", "deliver 2>4 4>2")
    assert view_of(transcript, 2).role == "pre-candidate"


@rule(
    "a prolonged election is reported once, with the absent voters and a remedy, and so is its end",
    bug("it is not reported", skips(election._report_prolonged_election)),
    bug(
        "the remedy is missing",
        edits(election._report_prolonged_election, "not core.merge.divergent", "False"),
    ),
    bug("its end is not reported", skips(Core.report_quorum_restored)),
)
def prolonged_election_is_reported() -> None:
    transcript = group(1, 2, 3)
    absent = [str(core_of(transcript, number).me) for number in (1, 3)]
    do(transcript, "crash 1", "crash 3", "run 12")
    (detail,) = reports(transcript, 2, EventKind.QUORUM_LOST)
    assert all(voter in detail for voter in absent)
    assert "mosaik recover" in detail
    do(transcript, "start 1", "bond all", "run 5")
    assert len(reports(transcript, 2, EventKind.QUORUM_RESTORED)) == 1


@rule(
    "a removed replica that campaigns is told who leads, because it gets no other message",
    bug(
        "it is only denied",
        edits(election.reject_in_lease, "core.configuration.find(sender) is None", "False"),
    ),
)
def removed_candidate_learns_of_leader() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 3/1,2", "remove 1 3", "run 0.5", "heal", "campaign 3", "deliver 3>2")
    told = [each.leader for each in in_flight(transcript, 2, 3, Status)]
    assert told == [core_of(transcript, 1).me]


@rule(
    "a follower is offline as soon as its leader's process has died",
    bug(
        "it waits for its election timer",
        edits(follower.on_leader_lost, "core.follower.online = False", "pass"),
    ),
)
def follower_of_dead_leader_is_offline() -> None:
    transcript = group(1, 2, 3)
    assert view_of(transcript, 3).online
    do(transcript, "crash 1")
    assert not view_of(transcript, 3).online


@rule(
    "a leader that steps down does not speak for its cluster in the same step",
    bug(
        "it finishes its heartbeat",
        edits(leader.heartbeat, "(core)\n        return False", "(core)"),
    ),
)
def deposed_leader_does_not_describe_its_cluster() -> None:
    transcript = group(1, 2)
    do(transcript, "submit 1 a", "run 1", "node 3 expect=1", "run 2", "submit 3 b", "run 1")
    do(transcript, "bond 1 3", "run 1", "crash 2")
    described = list[bool]()
    while view_of(transcript, 1).is_leader and len(described) < 100:
        do(transcript, "deliver", "tick 0.05")
        described.append(bool(in_flight(transcript, 1, 3, ClusterInfo)))
    assert any(described)
    assert not described[-1]


@rule(
    "a vote is stored before it is sent, even if the voter had entered the term earlier (§3.8)",
    bug("only a new term is stored", edits(Core.vote_for, "self.mark_dirty()", "pass")),
)
def vote_in_current_term_survives_restart() -> None:
    transcript = group(1, 2, 3)
    last = core_of(transcript, 3).log.last_cursor
    assert vote(transcript, 1, 3, RequestVote(2, Cursor(), forced=True)) is Vote.DENIED
    assert vote(transcript, 2, 3, RequestVote(2, last, forced=True)) is Vote.GRANTED
    do(transcript, "crash 3", "start 3", "bond all")
    assert vote(transcript, 1, 3, RequestVote(2, last, forced=True)) is Vote.DENIED


@rule(
    "a former voter does not campaign once it knows that its removal is committed (§4.2.2)",
    bug(
        "it campaigns",
        edits(election._is_possibly_voter, "core.config_index <= core.commit_index", "False"),
    ),
)
def removed_voter_does_not_campaign() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 3/1,2", "remove 1 3", "deliver", "heal")
    taken = transcript.snapshot_of(1, view_of(transcript, 1).commit_index)
    feed(transcript, 3, SnapshotReceived(taken))
    do(transcript, "campaign 3")
    assert not in_flight(transcript, 3, 2, RequestVote)


@rule(
    "once a dead leader has a successor, a candidate again waits a whole timeout for its votes",
    bug("it still retries early", skips(election.on_leader_known)),
)
def fast_retry_ends_with_next_leader() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "crash 1", "run 0.1", "transfer 2 3", "deliver 2>3 persist=3")
    term = view_of(transcript, 3).term
    do(transcript, "tick 0.5", "deliver")
    view = view_of(transcript, 3)
    assert (view.is_leader, view.term) == (True, term)
