"""What must be known before a linearizable read is served (thesis §6.4)."""

from msgspec.structs import replace

from mosaik.consensus import step
from mosaik.consensus.messages import AppendEntries, AppendEntriesReply, ReadIndex, ReadIndexReply
from mosaik.consensus.raft import election, follower, leader, read_index
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import core_of, do, feed, group, in_flight, inject
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, skips

__all__: list[str] = []

READ = "answers: may read"


@rule(
    "a leader serves reads only after it has committed an entry of its own term",
    bug(
        "it serves them at once",
        edits(read_index.start_queued, " and leader.has_committed_in_term(core)", ""),
    ),
)
def new_leader_queues_reads_until_first_commit() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "deliver persist=1 1>2 persist=2 2>1", "drop all", "crash 1")
    do(transcript, "campaign 2", *["deliver 2>3 persist=3 3>2 persist=2"] * 2)
    core = core_of(transcript, 2)
    assert core.is_leader
    assert core.log.term_at(core.commit_index) != core.term
    do(transcript, "read 2")
    assert core.reads.queued
    assert not core.reads.pending
    assert any(READ in line for line in do(transcript, "deliver"))


@rule(
    "a read is confirmed only by its own round or a later one",
    bug(
        "an earlier read's round confirms it",
        edits(read_index.release_confirmed, "if pending.round > confirmed:", "if False:"),
    ),
)
def read_waits_for_its_own_round() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "deliver", "read 1", "deliver 1>2", "read 1")
    core = core_of(transcript, 1)
    assert len(core.reads.pending) == 2
    # n2 has received only the first round.
    lines = do(transcript, "deliver 2>1")
    assert len([line for line in lines if READ in line]) == 1
    assert len(core.reads.pending) == 1
    assert len([line for line in do(transcript, "deliver") if READ in line]) == 1


@rule(
    "the reply to a message of an earlier term confirms no round of the current term",
    bug(
        "the rejection echoes the round",
        edits(
            follower.on_append_entries,
            "if reject_stale_leader(core, sender, message.term):",
            "if message.term < core.term:\n        "
            "core.send(sender, AppendEntriesReply(core.term, False, 0, message.round))",
        ),
    ),
)
def stale_message_confirms_no_round() -> None:
    """n1 led for a long time, restarted, and leads again. Then n2 receives one of its old messages."""
    transcript = group(1, 2, 3)
    leader = core_of(transcript, 1)
    before = AppendEntries(leader.term, leader.log.last, b"", leader.commit_index, round=1000)
    do(transcript, "crash 1", "tick 1", "drop all", "start 1", "bond all", "campaign 1", "deliver")
    leader = core_of(transcript, 1)
    assert leader.is_leader
    assert leader.leader.round < before.round
    (late,) = inject(transcript, 1, 2, before)
    do(transcript, "read 1", "drop all")
    inject(transcript, 2, 1, late)
    do(transcript, "tick 0.3")
    assert leader.reads.pending
    assert [line for line in do(transcript, "deliver") if READ in line]


@rule(
    "a reply from a peer that is not the leader does not confirm a read",
    bug(
        "index 0 is taken as a read index",
        edits(read_index.on_read_index_reply, "if reply.index:", "if True:"),
    ),
)
def non_leader_confirms_no_read() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "read 2")
    (nonce,) = core_of(transcript, 2).reads.forwarded
    transcript.lines = []
    inject(transcript, 1, 2, ReadIndexReply(nonce, 0))
    assert not core_of(transcript, 2).reads.forwarded
    assert not [line for line in transcript.lines if READ in line]
    assert [line for line in transcript.lines if "answers: refused" in line]


@rule(
    "a forwarded read is refused when its term ends, even if the same leader is elected again",
    bug(
        "it waits for a reply that the leader has lost",
        edits(read_index.refuse_stale_forwarded, "read.term != core.term", "False"),
    ),
)
def forwarded_read_ends_with_its_term() -> None:
    transcript = group(1)
    do(transcript, "node 2 observer", "bond all", "run 2", "read 2", "drop all")
    lines = do(transcript, "reopen 1", "run 0.3")
    assert core_of(transcript, 2).leader_id == core_of(transcript, 1).me
    assert [line for line in lines if line.startswith("n2 answers: refused")], lines
    assert [line for line in do(transcript, "read 2", "deliver") if READ in line]


@rule(
    "a follower asks again for a read whose request or reply was lost on a live connection",
    bug("it waits for ever", skips(read_index.resend_forwarded)),
    bug(
        "it asks only in steps that run the timers",
        edits(step._finish_routine_step, "read_index.resend_forwarded(core)", "pass"),
    ),
    bug(
        "it asks only in steps that skip the timers",
        edits(step._conclude, "read_index.resend_forwarded(core)", "pass"),
    ),
)
def lost_read_request_is_repeated() -> None:
    # A replica with an untrusted store runs its timers in every step.
    for store in ("trusted", "untrusted"):
        transcript = group(1, 2, 3)
        do(transcript, f"reopen 2 {store}", "run 1", "read 2", "drop all")
        assert [line for line in do(transcript, "run 2.5") if READ in line]


@rule(
    "a follower refuses its oldest forwarded reads when too many are waiting",
    bug("it keeps all of them", edits(read_index.on_read, "== MAX_WAITING_READS", "< 0")),
)
def forwarded_reads_are_bounded() -> None:
    transcript = group(1, 2, 3)
    node = transcript._one("2")
    sent = [transcript.workload.read(node) for _ in range(read_index.MAX_WAITING_READS + 3)]
    answers = feed(transcript, 2, *sent)
    assert len(core_of(transcript, 2).reads.forwarded) == read_index.MAX_WAITING_READS
    assert len([line for line in answers if "answers: refused" in line]) == 3


@rule(
    "a leader that cannot commit refuses its oldest queued reads when too many are waiting",
    bug("it keeps all of them", edits(read_index._enqueue, "== MAX_WAITING_READS", "< 0")),
)
def queued_reads_are_bounded() -> None:
    transcript = group(1)
    do(transcript, "crash 1", "start 1", "tick 1")
    node = transcript._one("1")
    sent = [transcript.workload.read(node) for _ in range(read_index.MAX_WAITING_READS + 3)]
    answers = feed(transcript, 1, *sent, persist=False)
    assert len(core_of(transcript, 1).reads.queued) == read_index.MAX_WAITING_READS
    assert len([line for line in answers if "answers: refused" in line]) == 3


@rule(
    "only the replica that a read was forwarded to can confirm it",
    bug("any peer can", edits(read_index.on_read_index_reply, " or read.leader != sender", "")),
)
def only_asked_leader_confirms_read() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "read 2")
    (nonce,) = core_of(transcript, 2).reads.forwarded
    inject(transcript, 3, 2, ReadIndexReply(nonce, 1))
    assert core_of(transcript, 2).reads.forwarded


@rule(
    "a round for reads does not resend the entries of a probe",
    bug(
        "every round resends them",
        edits(
            leader._send_round,
            "_send_next(",
            "state.progress[replica].probe_sent = False; _send_next(",
        ),
    ),
)
def read_round_does_not_repeat_probe() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "crash 3", "submit 1 a b c", "run 0.3", "start 3", "bond all", "deliver 1>2 2>1")
    third = core_of(transcript, 3).me.peer

    def probes() -> int:
        bodies = [one.envelope.body for _, one in transcript._under_way if one.peer == third]
        return sum(isinstance(body, AppendEntries) and bool(body.entries) for body in bodies)

    before = probes()
    do(transcript, *["read 1", "deliver 1>2 2>1"] * 5)
    assert probes() <= before + 1


@rule(
    "a non-voter also notices that its leader has gone silent",
    bug(
        "it keeps following that leader",
        edits(election.tick, "if core.leader_id is not None:", "if False:"),
    ),
)
def observer_notices_silent_leader() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "node 4 observer", "bond all", "run 2")
    assert core_of(transcript, 4).follower.online
    do(transcript, "cut 4/1,2,3", "run 10")
    assert core_of(transcript, 4).leader_id is None
    assert not core_of(transcript, 4).follower.online


def group_with_confirm_delay(*numbers: int) -> Transcript:
    transcript = group(*numbers)
    first = core_of(transcript, 1)
    first.parameters = replace(first.parameters, confirm_delay=0.005)
    return transcript


def recipients(transcript: Transcript) -> set[int]:
    """Return the numbers of the nodes to which a message is under way."""
    return {one.peer[0] for _, one in transcript._under_way}


@rule(
    "a round for the leader's own reads goes to a quorum, and to all members if that does not reply",
    bug("it goes to all at once", edits(leader.start_quorum_round, "ranked[:needed]", "ranked")),
    bug("it goes to too few", edits(leader.start_quorum_round, "[:needed]", "[: needed - 1]")),
    bug(
        "the others are never asked",
        edits(leader.broadcast, "core.now >= state.confirm_deadline", "False"),
    ),
    bug(
        "the others are asked although it is confirmed",
        edits(leader._update_confirmed_round, "state.confirm_deadline = inf", "pass"),
    ),
    bug(
        "a silent voter is asked again",
        edits(leader.start_quorum_round, "-progress.acked_round", "0"),
    ),
)
def read_round_goes_to_fastest_quorum() -> None:
    transcript = group_with_confirm_delay(1, 2, 3, 4, 5)
    do(transcript, "read 1")
    assert len(recipients(transcript)) == 2
    assert any(READ in line for line in do(transcript, "deliver"))
    do(transcript, "tick 0.006")
    assert not recipients(transcript)

    do(transcript, "read 1")
    silent = recipients(transcript)
    first, second = {2, 3, 4, 5} - silent
    do(transcript, "drop all", "tick 0.006")
    assert recipients(transcript) == {2, 3, 4, 5}
    lines = do(transcript, f"deliver 1>{first} {first}>1 1>{second} {second}>1", "drop all")
    assert any(READ in line for line in lines)
    do(transcript, "read 1")
    assert recipients(transcript) == {first, second}


@rule(
    "the round for a forwarded read reaches the member that forwarded it",
    bug("it goes to a quorum", edits(read_index.start_queued, "read.origin is None", "True")),
)
def forwarded_read_round_goes_to_all_members() -> None:
    transcript = group_with_confirm_delay(1, 2, 3, 4, 5)
    do(transcript, "read 5", "deliver 5>1")
    assert recipients(transcript) == {2, 3, 4, 5}


def is_confirmed_at_once(transcript: Transcript, sender: int, receiver: int, term: int) -> bool:
    replies = inject(transcript, sender, receiver, ReadIndex(7, term))
    return any(isinstance(each, ReadIndexReply) and each.index for each in replies)


@rule(
    "a request replaces a round only if its sender is in the leader's term",
    bug(
        "the term is ignored",
        edits(read_index._is_confirmed_by_request, "term == core.term", "True"),
    ),
    bug("a later term counts", edits(read_index._is_confirmed_by_request, "term == ", "term >= ")),
)
def request_of_another_term_confirms_no_read() -> None:
    transcript = group(1, 2, 3)
    assert [is_confirmed_at_once(transcript, 2, 1, term) for term in (0, 1, 2)] == [
        False,
        True,
        False,
    ]


@rule(
    "a request replaces a round only if its sender and the leader are a majority of the voters",
    bug(
        "any member of a small group counts",
        edits(
            read_index._is_confirmed_by_request,
            "has_majority(core.configuration.voters, (core.me, sender))",
            "len(core.configuration.voters) <= 3",
        ),
    ),
    bug(
        "any voter counts",
        edits(
            read_index._is_confirmed_by_request,
            "has_majority(core.configuration.voters, (core.me, sender))",
            "sender in core.configuration.voters",
        ),
    ),
)
def request_without_majority_confirms_no_read() -> None:
    assert not is_confirmed_at_once(group(1, 2, 3, 4), 2, 1, 1)
    transcript = group(1, 2, 3)
    do(transcript, "node 4 observer", "bond all", "run 2")
    assert core_of(transcript, 1).configuration.learners
    assert not is_confirmed_at_once(transcript, 4, 1, 1)


@rule(
    "a request replaces a round only after the leader has committed in its term",
    bug(
        "it does so at once",
        edits(read_index._is_confirmed_by_request, " and leader.has_committed_in_term(core)", ""),
    ),
)
def request_to_new_leader_confirms_no_read() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "transfer 1 2", "deliver 1>2 persist=2 2>3 persist=3 3>2")
    assert core_of(transcript, 2).is_leader
    assert not is_confirmed_at_once(transcript, 3, 2, 2)


@rule(
    "the quorum for a read consists of the voters that acknowledged the last round first",
    bug(
        "a later reply makes a voter look slow",
        edits(leader.start_quorum_round, "progress.acked_round_at", "progress.last_heard"),
    ),
)
def read_after_write_goes_to_fastest_voter() -> None:
    for near, far in ((2, 3), (3, 2)):
        transcript = group_with_confirm_delay(1, 2, 3)
        leader.start_round(core_of(transcript, 1))
        do(transcript, "submit 1 a", f"deliver 1>{near} persist={near} {near}>1", "tick 0.002")
        do(transcript, "deliver", "tick 0.002", "submit 1 b")
        do(transcript, f"deliver persist=1 1>{near} persist={near} {near}>1", "drop all", "read 1")
        assert far not in recipients(transcript)


@rule(
    "while rounds take longer than the wait for a quorum, a round for reads goes to all members",
    bug(
        "each read takes two rounds",
        edits(leader.start_quorum_round, "state.round_trip >= delay", "not delay"),
    ),
)
def distant_voters_are_all_asked_at_once() -> None:
    transcript = group_with_confirm_delay(1, 2, 3)
    do(transcript, "read 1", "tick 0.02", "tick 0.02", "deliver", "read 1")
    assert recipients(transcript) == {2, 3}
    do(transcript, "deliver", "read 1")
    assert len(recipients(transcript)) == 1


@rule(
    "a replica that does not lead refuses a forwarded read, and names the leader",
    bug(
        "it keeps silent",
        edits(
            read_index.on_read_index,
            "core.send(sender, ReadIndexReply(message.nonce, 0, core.leader_id))",
            "pass",
        ),
    ),
)
def follower_refuses_forwarded_read() -> None:
    transcript = group(1, 2, 3)
    answers = inject(transcript, 3, 2, ReadIndex(7, term=1))
    assert answers == [ReadIndexReply(7, 0, core_of(transcript, 1).me)]


@rule(
    "a deposed leader refuses the reads that members had forwarded to it",
    bug("it drops them", skips(read_index._refuse)),
)
def deposed_leader_refuses_forwarded_reads() -> None:
    transcript = group(1, 2, 3, 4, 5)
    do(transcript, "read 2", "deliver 2>1", "drop all")
    inject(transcript, 3, 1, AppendEntriesReply(2, False, 0, 0))
    assert [each.index for each in in_flight(transcript, 1, 2, ReadIndexReply)] == [0]


@rule(
    "a follower repeats an unanswered read at most once per election timeout",
    bug(
        "it repeats it in every step",
        edits(read_index.resend_forwarded, "core.reads.resend_at = core.now + timeout", "pass"),
    ),
)
def unanswered_read_is_repeated_slowly() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "read 2", *["tick 0.25", "deliver 1>2 1>3 3>1"] * 11)
    assert 2 <= len(in_flight(transcript, 2, 1, ReadIndex)) <= 3


@rule(
    "a sole voter serves a read in the step in which it arrives",
    bug(
        "it waits for a heartbeat",
        edits(read_index.start_queued, "release_confirmed(core)", "pass"),
    ),
)
def sole_voter_reads_at_once() -> None:
    assert [line for line in do(group(1), "read 1") if READ in line]
