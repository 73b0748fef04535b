"""Whose acknowledgements count, and what has to be on disk before anything is said."""

from __future__ import annotations

from mosaik.consensus import step
from mosaik.consensus.faults import rollback as acked_positions
from mosaik.consensus.messages import (
    AppendEntries,
    AppendEntriesReply,
    BootstrapReply,
    BootstrapRequest,
    BootstrapVerdict,
    RequestVote,
    RequestVoteReply,
)
from mosaik.consensus.raft import leader as replication
from mosaik.consensus.state.outbox import Outbox
from mosaik.primitives.hard_state import LogId
from tests.consensus.rules.attempts import two_pristine
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import core_of, do, group, said, tell
from tests.consensus.simulation import Property
from tests.consensus.transcript import Transcript

__all__: list[str] = []


# -- a store that was rolled back -------------------------------------------------------------------


def doubtful_follower() -> Transcript:
    """n1 leads, has heard nothing of n3 for a while, and knows that n2's disk went back in time."""
    transcript = group(1, 2, 3)
    do(
        transcript,
        "keep 2",
        "submit 1 a",
        "run 0.3",
        "cut 3/1,2",
        "crash 2",
        "roll back 2",
        "start 2",
    )
    do(transcript, "bond 1 2", "deliver 2>1", "drop all")
    first = core_of(transcript, 1)
    assert first.is_leader
    assert acked_positions.doubtful(first, core_of(transcript, 2).me)
    return transcript


_COUNTED = bug(
    "it is counted",
    (
        step._receive,
        "if isinstance(body, RAFT) and floors.doubtful(core, sender) and not leaves:",
        "if isinstance(body, messages.RequestVote) and floors.doubtful(core, sender):",
    ),
)


@rule(
    "what a rolled back replica acknowledges commits nothing: it has lost some of it before",
    _COUNTED,
)
def a_doubtful_acknowledgement_commits_nothing() -> None:
    transcript = doubtful_follower()
    core = core_of(transcript, 1)
    before = core.commit
    do(transcript, "submit 1 b", "deliver persist=1")
    tell(transcript, 2, 1, AppendEntriesReply(core.term, True, core.log.last_index, core.round))
    assert core.commit == before
    do(transcript, "repair", "run 0.6")
    assert core.commit == core.log.last_index


@rule(
    "what a rolled back replica answers confirms no read (§6.4)",
    _COUNTED,
)
def a_doubtful_answer_confirms_no_read() -> None:
    transcript = doubtful_follower()
    core = core_of(transcript, 1)
    do(transcript, "read 1")
    assert core.reads_confirming
    tell(transcript, 2, 1, AppendEntriesReply(core.term, True, 2, core.round))
    assert core.reads_confirming
    tell(transcript, 3, 1, AppendEntriesReply(core.term, True, 2, core.round))
    assert not core.reads_confirming


@rule(
    "a rolled back replica keeps no leader in office (§6.2)",
    _COUNTED,
)
def a_doubtful_answer_is_no_quorum() -> None:
    transcript = doubtful_follower()
    core = core_of(transcript, 1)
    second = core_of(transcript, 2).me
    heard = core.progress[second].heard
    do(transcript, "tick 0.4", "drop all")
    core.now = transcript.now
    assert replication.quorum_heard(core)
    tell(transcript, 2, 1, AppendEntriesReply(core.term, True, 2, core.round))
    assert core.progress[second].heard == heard
    do(transcript, *["tick 0.2", "drop all"] * 5)
    assert not core.is_leader


@rule(
    "nothing that a rolled back replica asks is granted",
    bug(
        "its candidacy is heard",
        (
            step._receive,
            "if isinstance(body, RAFT) and floors.doubtful(core, sender) and not leaves:",
            "if isinstance(body, messages.AppendEntriesReply) and floors.doubtful(core, sender):",
        ),
    ),
)
def a_doubtful_candidate_is_not_heard() -> None:
    transcript = doubtful_follower()
    core = core_of(transcript, 1)
    asked = RequestVote(core.term + 1, core.log.last_cursor, forced=True)
    assert not [a for a in tell(transcript, 2, 1, asked) if isinstance(a, RequestVoteReply)]
    assert core.term == 1


# -- other answers ----------------------------------------------------------------------------------


@rule(
    "an answer of a later term ends a leader's office, and counts for nothing (§3.3)",
    bug("it counts", (replication.on_append_reply, "if reply.term > core.term:", "if False:")),
)
def an_answer_of_a_later_term_deposes() -> None:
    transcript = group(1, 2, 3)
    core = core_of(transcript, 1)
    do(transcript, "submit 1 a", "deliver persist=1")
    before = core.commit
    tell(transcript, 2, 1, AppendEntriesReply(core.term + 1, True, core.log.last_index, core.round))
    assert (core.is_leader, core.term, core.commit) == (False, 2, before)


@rule(
    "what a replica with a damaged tail holds is not counted until it says so",
    bug(
        "it is counted",
        (
            replication.on_append_reply,
            "progress.acknowledge(match, counted=reply.counted)",
            "progress.acknowledge(match, counted=True)",
        ),
    ),
)
def an_uncounted_acknowledgement_commits_nothing() -> None:
    transcript = group(1, 2, 3)
    core = core_of(transcript, 1)
    do(transcript, "submit 1 a", "deliver persist=1 1>2 persist=2", "drop 2>1")
    before, last = core.commit, core.log.last_index
    tell(transcript, 2, 1, AppendEntriesReply(core.term, True, last, core.round, counted=False))
    assert core.commit == before
    tell(transcript, 2, 1, AppendEntriesReply(core.term, True, last, core.round))
    assert core.commit == last


@rule(
    "a learner's acknowledgement commits nothing (§4.2.1)",
    bug(
        "every member counts",
        (
            replication.advance_commit,
            "committed_index(core.configuration.voters, holders(core))",
            "committed_index(list(holders(core)), holders(core))",
        ),
    ),
)
def a_learner_commits_nothing() -> None:
    transcript = group(1, 2)
    do(transcript, "node 3 observer", "bond all", "run 1", "submit 1 a")
    core = core_of(transcript, 1)
    before = core.commit
    do(transcript, "deliver persist=1 1>3 persist=3 3>1")
    assert core.progress[core_of(transcript, 3).me].match == core.log.last_index
    assert core.commit == before


@rule(
    "a leader commits by counting only what is of its own term (§3.6.2)",
    bug(
        "it counts any entry",
        (replication.advance_commit, "and core.log.term_at(index) == core.term", ""),
    ),
)
def an_old_entry_is_not_committed_by_counting() -> None:
    transcript = group(1, 2, 3)
    do(
        transcript,
        "submit 1 a",
        "deliver persist=1 1>2 persist=2",
        "drop all",
        "crash 1",
        "stand 2",
    )
    do(transcript, *["deliver 2>3 persist=3 3>2 persist=2"] * 2)
    core = core_of(transcript, 2)
    assert core.is_leader
    assert core.log.term_at(3) == 1
    # n3 is sent the old entry alone, and says that it holds it.
    old = core.log.entry(3)
    joint = core.log.entry(2)
    assert old is not None
    assert joint is not None
    before = LogId(joint.term, joint.index, joint.checksum)
    do(transcript, "drop all")
    tell(transcript, 2, 3, AppendEntries(core.term, before, bytes(old.sealed), 2, core.round))
    do(transcript, "deliver 3>2")
    assert core.progress[core_of(transcript, 3).me].match == 3
    assert core.commit == 2
    do(transcript, "run 1")
    assert core.commit == 4


# -- what is on disk before it is said --------------------------------------------------------------


_UNWRITTEN = bug("it is said at once", (Outbox.mark, "self._needed = self._next", "pass"))


@rule("a vote is on disk before it is spoken (§3.4)", _UNWRITTEN)
def a_vote_is_written_first() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2,3", "tick 1", "drop all")
    core = core_of(transcript, 2)
    asked = RequestVote(core.term + 1, core.log.last_cursor)
    assert not tell(transcript, 3, 2, asked, persist=False)
    assert said(do(transcript, "deliver persist=2 2>3"), "n2 > n3: RequestVoteReply t2 granted")


@rule("a new term is on disk before anything is acknowledged in it (§3.4)", _UNWRITTEN)
def a_term_is_written_first() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "transfer 1 3", "deliver 1>3 persist=3", "drop 3>2", "deliver 3>1 persist=1 1>3")
    assert core_of(transcript, 3).is_leader
    do(transcript, "deliver 3>2")
    assert core_of(transcript, 2).term == 2
    assert not said(do(transcript, "deliver 2>3"), "n2 > n3: AppendEntriesReply")
    assert said(do(transcript, "deliver persist=2 2>3"), "n2 > n3: AppendEntriesReply t2")


@rule("an accepted attempt is on disk before that is said", _UNWRITTEN)
def an_acceptance_is_written_first() -> None:
    transcript, draft = two_pristine()
    attempt = draft.attempt(core_of(transcript, 1))
    accepted = BootstrapReply(attempt.cluster_id, BootstrapVerdict.ACCEPTED)
    assert accepted not in tell(transcript, 2, 1, BootstrapRequest(attempt), persist=False)
    transcript._persist(transcript._one("1"))
    assert accepted in [outgoing.envelope.body for _, outgoing in transcript._under_way]


@rule("the end of a life is on disk before anybody hears that an attempt is dead", _UNWRITTEN)
def the_end_of_a_life_is_written_first() -> None:
    # The simulator's rule would have to know the attempt, which nobody has proposed.
    transcript, draft = two_pristine(frozenset({Property.DURABLE_ACCEPT}))
    attempt = draft.attempt(core_of(transcript, 1))
    dead = BootstrapReply(attempt.cluster_id, BootstrapVerdict.REJECTED)
    assert dead not in tell(transcript, 2, 1, BootstrapRequest(attempt, cancel=True), persist=False)
    transcript._persist(transcript._one("1"))
    assert dead in [outgoing.envelope.body for _, outgoing in transcript._under_way]
