"""Which acknowledgements count, and what must be durable before a message is sent."""

from msgspec import structs

from mosaik.consensus import step
from mosaik.consensus.faults import rollback
from mosaik.consensus.messages import (
    AppendEntries,
    AppendEntriesReply,
    BootstrapReply,
    BootstrapRequest,
    BootstrapVerdict,
    RequestVote,
    RequestVoteReply,
)
from mosaik.consensus.raft import leader
from mosaik.consensus.state.outbox import Outbox
from mosaik.primitives.hard_state import LogId
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import core_of, do, group, inject, matching
from tests.consensus.rules.membership.bootstrap_proposal import two_uninitialized
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, replaces, returns, skips, wraps
from tests.simulation.core import Property

__all__: list[str] = []


# -- a store that was rolled back --------------------------------------------------------------------


def with_suspected_follower() -> Transcript:
    """n1 leads, is cut off from n3, and suspects that the store of n2 was rolled back."""
    transcript = group(1, 2, 3)
    do(
        transcript,
        "save 2",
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
    assert rollback.is_suspected(first, core_of(transcript, 2).me)
    return transcript


_COUNTED = bug(
    "its replies are counted",
    replaces(
        step._is_from_suspected_replica,
        lambda core, envelope: (
            isinstance(envelope.body, RequestVote) and rollback.is_suspected(core, envelope.sender)
        ),
    ),
)


@rule("an acknowledgement from a rolled-back replica does not count towards a commit", _COUNTED)
def rolled_back_replica_commits_nothing() -> None:
    transcript = with_suspected_follower()
    core = core_of(transcript, 1)
    before = core.commit_index
    do(transcript, "submit 1 b", "deliver persist=1")
    inject(
        transcript,
        2,
        1,
        AppendEntriesReply(core.term, True, core.log.last_index, core.leader.round),
    )
    assert core.commit_index == before
    do(transcript, "heal", "run 0.6")
    assert core.commit_index == core.log.last_index


@rule("a reply from a rolled-back replica does not confirm a read (§6.4)", _COUNTED)
def rolled_back_replica_confirms_no_read() -> None:
    transcript = with_suspected_follower()
    core = core_of(transcript, 1)
    do(transcript, "read 1")
    assert core.reads.pending
    inject(transcript, 2, 1, AppendEntriesReply(core.term, True, 2, core.leader.round))
    assert core.reads.pending
    inject(transcript, 3, 1, AppendEntriesReply(core.term, True, 2, core.leader.round))
    assert not core.reads.pending


@rule("a reply from a rolled-back replica does not count for check-quorum (§6.2)", _COUNTED)
def rolled_back_replica_fails_check_quorum() -> None:
    transcript = with_suspected_follower()
    core = core_of(transcript, 1)
    second = core_of(transcript, 2).me
    heard = core.leader.progress[second].last_heard
    do(transcript, "tick 0.4", "drop all")
    core.now = transcript.now
    assert leader.has_quorum(core)
    inject(transcript, 2, 1, AppendEntriesReply(core.term, True, 2, core.leader.round))
    assert core.leader.progress[second].last_heard == heard
    do(transcript, *["tick 0.2", "drop all"] * 5)
    assert not core.is_leader


@rule(
    "a request from a rolled-back replica is not granted",
    bug(
        "its RequestVote is handled",
        replaces(
            step._is_from_suspected_replica,
            lambda core, envelope: (
                isinstance(envelope.body, AppendEntriesReply)
                and rollback.is_suspected(core, envelope.sender)
            ),
        ),
    ),
)
def rolled_back_candidate_is_ignored() -> None:
    transcript = with_suspected_follower()
    core = core_of(transcript, 1)
    sent = RequestVote(core.term + 1, core.log.last_cursor, forced=True)
    assert not [a for a in inject(transcript, 2, 1, sent) if isinstance(a, RequestVoteReply)]
    assert core.term == 1


# -- other replies -----------------------------------------------------------------------------------


@rule(
    "a reply with a later term makes the leader step down, and does not count (§3.3)",
    bug(
        "it counts",
        wraps(
            leader.on_append_entries_reply,
            lambda original: (
                lambda core, sender, reply: original(
                    core, sender, structs.replace(reply, term=min(reply.term, core.term))
                )
            ),
        ),
    ),
)
def reply_of_later_term_deposes_leader() -> None:
    transcript = group(1, 2, 3)
    core = core_of(transcript, 1)
    do(transcript, "submit 1 a", "deliver persist=1")
    before = core.commit_index
    inject(
        transcript,
        2,
        1,
        AppendEntriesReply(core.term + 1, True, core.log.last_index, core.leader.round),
    )
    assert (core.is_leader, core.term, core.commit_index) == (False, 2, before)


@rule(
    "an acknowledgement from a replica with a suspect tail does not count towards a commit",
    bug(
        "it counts",
        wraps(
            leader.on_append_entries_reply,
            lambda original: (
                lambda core, sender, reply: original(
                    core, sender, structs.replace(reply, counted=True)
                )
            ),
        ),
    ),
)
def suspect_replica_commits_nothing() -> None:
    transcript = group(1, 2, 3)
    core = core_of(transcript, 1)
    do(transcript, "submit 1 a", "deliver persist=1 1>2 persist=2", "drop 2>1")
    before, last = core.commit_index, core.log.last_index
    inject(
        transcript,
        2,
        1,
        AppendEntriesReply(core.term, True, last, core.leader.round, counted=False),
    )
    assert core.commit_index == before
    inject(transcript, 2, 1, AppendEntriesReply(core.term, True, last, core.leader.round))
    assert core.commit_index == last


@rule(
    "a learner's acknowledgement does not count towards a commit (§4.2.1)",
    bug(
        "every member counts",
        edits(
            leader._quorum_index,
            "committed_index(voters, indices)",
            "committed_index(list(indices), indices)",
        ),
    ),
)
def learner_commits_nothing() -> None:
    transcript = group(1, 2)
    do(transcript, "node 3 observer", "bond all", "run 1", "submit 1 a")
    core = core_of(transcript, 1)
    before = core.commit_index
    do(transcript, "deliver persist=1 1>3 persist=3 3>1")
    assert core.leader.progress[core_of(transcript, 3).me].match_index == core.log.last_index
    assert core.commit_index == before


@rule(
    "a leader commits only entries of its own term by counting replicas (§3.6.2)",
    bug("entries of any term are counted", returns(leader._is_of_current_term, True)),
)
def entry_of_earlier_term_is_not_committed_by_counting() -> None:
    transcript = group(1, 2, 3)
    do(
        transcript,
        "submit 1 a",
        "deliver persist=1 1>2 persist=2",
        "drop all",
        "crash 1",
        "campaign 2",
    )
    do(transcript, *["deliver 2>3 persist=3 3>2 persist=2"] * 2)
    core = core_of(transcript, 2)
    assert core.is_leader
    assert core.log.term_at(3) == 1
    # n3 receives only the old entry, and acknowledges it.
    old = core.log.entry(3)
    prev_log = core.log.entry(2)
    assert old is not None
    assert prev_log is not None
    before = LogId(prev_log.term, prev_log.index, prev_log.checksum)
    do(transcript, "drop all")
    inject(
        transcript, 2, 3, AppendEntries(core.term, before, bytes(old.sealed), 2, core.leader.round)
    )
    do(transcript, "deliver 3>2")
    assert core.leader.progress[core_of(transcript, 3).me].match_index == 3
    assert core.commit_index == 2
    do(transcript, "run 1")
    assert core.commit_index == 4


# -- durable before sent -----------------------------------------------------------------------------


_UNWRITTEN = bug("the message is sent before the write", skips(Outbox.hold_for_next_write))


@rule("a vote is durable before it is sent (§3.4)", _UNWRITTEN)
def vote_is_durable_before_reply() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2,3", "tick 1", "drop all")
    core = core_of(transcript, 2)
    sent = RequestVote(core.term + 1, core.log.last_cursor)
    assert not inject(transcript, 3, 2, sent, persist=False)
    assert matching(do(transcript, "deliver persist=2 2>3"), "n2 > n3: RequestVoteReply t2 granted")


@rule("a new term is durable before anything is acknowledged in it (§3.4)", _UNWRITTEN)
def term_is_durable_before_acknowledgement() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "transfer 1 3", "deliver 1>3 persist=3", "drop 3>2", "deliver 3>1 persist=1 1>3")
    assert core_of(transcript, 3).is_leader
    do(transcript, "deliver 3>2")
    assert core_of(transcript, 2).term == 2
    assert not matching(do(transcript, "deliver 2>3"), "n2 > n3: AppendEntriesReply")
    assert matching(do(transcript, "deliver persist=2 2>3"), "n2 > n3: AppendEntriesReply t2")


@rule("an accepted bootstrap proposal is durable before the reply is sent", _UNWRITTEN)
def accepted_proposal_is_durable_before_reply() -> None:
    transcript, draft = two_uninitialized()
    proposal = draft.proposal(core_of(transcript, 1))
    accepted = BootstrapReply(proposal.cluster_id, BootstrapVerdict.ACCEPTED)
    assert accepted not in inject(transcript, 2, 1, BootstrapRequest(proposal), persist=False)
    transcript._persist(transcript._one("1"))
    assert accepted in [outgoing.envelope.body for _, outgoing in transcript._under_way]


@rule("the end of an incarnation is durable before a cancelled proposal is rejected", _UNWRITTEN)
def new_incarnation_is_durable_before_rejection() -> None:
    # The simulator would object that no node has made this proposal.
    transcript, draft = two_uninitialized(frozenset({Property.DURABLE_ACCEPT}))
    proposal = draft.proposal(core_of(transcript, 1))
    dead = BootstrapReply(proposal.cluster_id, BootstrapVerdict.REJECTED)
    assert dead not in inject(
        transcript, 2, 1, BootstrapRequest(proposal, cancel=True), persist=False
    )
    transcript._persist(transcript._one("1"))
    assert dead in [outgoing.envelope.body for _, outgoing in transcript._under_way]
