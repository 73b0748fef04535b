"""What has to be known before a read is answered (thesis §6.4)."""

from __future__ import annotations

from mosaik.consensus.messages import AppendEntries, ReadIndexReply
from mosaik.consensus.raft import election
from mosaik.consensus.raft import follower as following
from mosaik.consensus.raft import leader as replication
from mosaik.consensus.raft import read_index as reads
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import ask, core_of, do, group, tell

__all__: list[str] = []

READ = "answers: may read"


@rule(
    "a leader answers reads once it has committed an entry of its own term: before, it may not know all "
    "that was committed",
    bug("at once", (reads.start, "or not term_is_committed(core)", "")),
)
def a_new_leader_reads_nothing_yet() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "deliver persist=1 1>2 persist=2 2>1", "drop all", "crash 1")
    do(transcript, "stand 2", *["deliver 2>3 persist=3 3>2 persist=2"] * 2)
    core = core_of(transcript, 2)
    assert core.is_leader
    assert core.log.term_at(core.commit) != core.term
    do(transcript, "read 2")
    assert core.reads_waiting
    assert not core.reads_confirming
    assert any(READ in line for line in do(transcript, "deliver"))


@rule(
    "a read is answered by its own round or a later one, whatever was asked before it",
    bug("by the round of an earlier one", (reads.on_round, "if round_ > confirmed:", "if False:")),
)
def each_read_has_its_round() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "deliver", "read 1", "deliver 1>2", "read 1")
    core = core_of(transcript, 1)
    assert len(core.reads_confirming) == 2
    # n2 has heard of the first round only.
    lines = do(transcript, "deliver 2>1")
    assert len([line for line in lines if READ in line]) == 1
    assert len(core.reads_confirming) == 1
    assert len([line for line in do(transcript, "deliver") if READ in line]) == 1


@rule(
    "an answer to what a leader said in an earlier term confirms no round of this one",
    bug(
        "it names the round",
        (
            following.on_append_entries,
            "AppendEntriesReply(core.term, False, 0, 0, ",
            "AppendEntriesReply(core.term, False, 0, message.round, ",
        ),
    ),
)
def a_round_is_of_one_term() -> None:
    """n1 has led for long, was started anew, and leads again. Then n2 hears what it said before."""
    transcript = group(1, 2, 3)
    leader = core_of(transcript, 1)
    before = AppendEntries(leader.term, leader.log.last, b"", leader.commit, round=1000)
    do(transcript, "crash 1", "tick 1", "drop all", "start 1", "bond all", "stand 1", "deliver")
    leader = core_of(transcript, 1)
    assert leader.is_leader
    assert leader.round < before.round
    (late,) = tell(transcript, 1, 2, before)
    tell(transcript, 2, 1, late)
    lines = do(transcript, "read 1", "drop all", "tick 0.3")
    assert not [line for line in lines if READ in line]
    assert [line for line in do(transcript, "deliver") if READ in line]


@rule(
    "a peer that does not lead confirms nothing",
    bug(
        "its answer is taken for an index",
        (reads.on_read_index_reply, "if reply.index:", "if True:"),
    ),
)
def who_does_not_lead_confirms_nothing() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "read 2")
    (nonce,) = core_of(transcript, 2).reads_remote
    transcript.lines = []
    tell(transcript, 1, 2, ReadIndexReply(nonce, 0))
    assert not core_of(transcript, 2).reads_remote
    assert not [line for line in transcript.lines if READ in line]
    assert [line for line in transcript.lines if "answers: refused" in line]


@rule(
    "a read that has no answer is given up when many were asked after it: a leader may be silent for hours",
    bug(
        "it is kept for ever",
        (reads.on_read, "if len(core.reads_remote) == MOST_ASKED:", "if False:"),
    ),
)
def the_oldest_reads_make_room() -> None:
    transcript = group(1, 2, 3)
    node = transcript._one("2")
    asked = [transcript.workload.read(node) for _ in range(reads.MOST_ASKED + 3)]
    answers = ask(transcript, 2, *asked)
    assert len(core_of(transcript, 2).reads_remote) == reads.MOST_ASKED
    assert len([line for line in answers if "answers: refused" in line]) == 3


@rule(
    "so is one that a leader cannot begin to confirm: his disk may be full for hours",
    bug(
        "it is kept for ever",
        (reads._wait, "if len(core.reads_waiting) == MOST_ASKED:", "if False:"),
    ),
)
def a_leader_who_has_committed_nothing_keeps_so_many() -> None:
    transcript = group(1)
    do(transcript, "crash 1", "start 1", "tick 1")
    node = transcript._one("1")
    asked = [transcript.workload.read(node) for _ in range(reads.MOST_ASKED + 3)]
    answers = ask(transcript, 1, *asked, persist=False)
    assert len(core_of(transcript, 1).reads_waiting) == reads.MOST_ASKED
    assert len([line for line in answers if "answers: refused" in line]) == 3


@rule(
    "only whom it asked confirms a read",
    bug("anybody does", (reads.on_read_index_reply, "if asked != sender:", "if asked is None:")),
)
def only_who_was_asked_confirms() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "read 2")
    (nonce,) = core_of(transcript, 2).reads_remote
    tell(transcript, 3, 2, ReadIndexReply(nonce, 1))
    assert core_of(transcript, 2).reads_remote


@rule(
    "a round of reads does not repeat the entries of a probe; the next heartbeat does",
    bug(
        "each round sends them again",
        (
            replication.start_round,
            "_send_next(core, replica, progress, even_empty=True)",
            "progress.probing = False; _send_next(core, replica, progress, even_empty=True)",
        ),
    ),
)
def reads_repeat_no_probe() -> None:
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
    "a member that does not vote notices as well that its leader is gone",
    bug("it never looks", (election.tick, "if core.leader is not None:", "if False:")),
)
def an_observer_notices_silence() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "node 4 observer", "bond all", "run 2")
    assert core_of(transcript, 4).online
    do(transcript, "cut 4/1,2,3", "run 10")
    assert core_of(transcript, 4).leader is None
    assert not core_of(transcript, 4).online
