"""What a follower takes from a leader, acknowledges and commits (thesis §3.5, §3.6)."""

from __future__ import annotations

from mosaik.consensus.messages import AppendEntries, AppendEntriesReply
from mosaik.consensus.raft import follower as following
from mosaik.primitives.hard_state import LogId
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import core_of, do, group, tell
from tests.consensus.transcript import Transcript

__all__: list[str] = []


def heartbeat(term: int, previous: LogId, commit: int) -> AppendEntries:
    return AppendEntries(term, previous, b"", commit, round=99)


def reply(
    transcript: Transcript, leader: int, follower: int, sent: AppendEntries
) -> AppendEntriesReply:
    answers = tell(transcript, leader, follower, sent)
    (answer,) = [body for body in answers if isinstance(body, AppendEntriesReply)]
    return answer


@rule(
    "nothing is taken from the leader of a term that has passed (§3.3)",
    bug("it is", (following.on_append_entries, "if message.term < core.term:", "if False:")),
)
def a_deposed_leader_is_not_followed() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "transfer 1 2", "run 1")
    core = core_of(transcript, 3)
    assert core.leader == core_of(transcript, 2).me
    answer = reply(transcript, 1, 3, heartbeat(1, core.log.last, core.commit))
    assert (answer.success, answer.term) == (False, 2)
    assert core.leader == core_of(transcript, 2).me


@rule(
    "a message joins our log only at the very entry that it names: index, term and chain value (§3.5)",
    bug(
        "the chain value is not compared",
        (following._joins, "checksum is None or checksum == previous.checksum", "True"),
    ),
    bug(
        "nothing is compared",
        (following.on_append_entries, "if not _joins(core, message.previous):", "if False:"),
    ),
)
def a_message_that_does_not_join_is_refused() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "deliver persist=1 1>3 persist=3")
    core = core_of(transcript, 3)
    last = core.log.last
    assert last.index > core.commit
    for other in (
        LogId(last.term, last.index, last.checksum ^ 1),
        LogId(0, last.index, last.checksum),
        LogId(last.term, last.index + 1, last.checksum),
    ):
        assert not reply(transcript, 1, 3, heartbeat(1, other, core.commit)).success
    assert reply(transcript, 1, 3, heartbeat(1, last, core.commit)).success


def with_a_tail_of_its_own() -> Transcript:
    """n3 alone holds two entries of term 1 that n2, who leads term 2, has never seen; n2 committed
    another at the place of the first."""
    transcript = group(1, 2, 3, 4, 5)
    do(transcript, "submit 1 a b", "deliver persist=1 1>3 persist=3", "crash 1", "drop all")
    do(transcript, "cut 3/2,4,5", "stand 2", "deliver", "repair", "drop all")
    second, third = core_of(transcript, 2), core_of(transcript, 3)
    assert second.is_leader
    assert second.commit == 3
    assert (third.log.last, third.commit) != (second.log.last, third.log.last.index)
    assert third.log.last == LogId(1, 4, third.log.last.checksum)
    return transcript


@rule(
    "a follower commits only what it knows to agree with its leader's log, whatever else it holds (§3.5)",
    bug(
        "it commits what it has",
        (
            following._follow,
            "commit = min(message.commit, core.matched)",
            "commit = min(message.commit, core.log.last_index)",
        ),
    ),
)
def only_what_agrees_is_committed() -> None:
    transcript = with_a_tail_of_its_own()
    core = core_of(transcript, 3)
    before = core.log.entry(2)
    assert before is not None
    joint = LogId(before.term, before.index, before.checksum)
    tell(transcript, 2, 3, heartbeat(2, joint, 3))
    assert core.commit == 2
    do(transcript, "run 1")
    assert core.commit == core_of(transcript, 2).commit
    assert core.log.last == core_of(transcript, 2).log.last


@rule(
    "a follower acknowledges only what it knows to agree with its leader's log (§3.5)",
    bug(
        "it acknowledges what it has",
        (following._say, "match = min(core.matched, core.log.stable)", "match = core.log.stable"),
    ),
)
def only_what_agrees_is_acknowledged() -> None:
    transcript = with_a_tail_of_its_own()
    before = core_of(transcript, 3).log.entry(2)
    assert before is not None
    joint = LogId(before.term, before.index, before.checksum)
    answer = reply(transcript, 2, 3, heartbeat(2, joint, 2))
    assert (answer.success, answer.match_index) == (True, 2)


@rule(
    "what differs from the leader's log is removed with all that follows, and nothing else is (§3.5)",
    bug(
        "whatever a message repeats is replaced",
        (following.accept_entries, "if not _holds(core, entry):", "if True:"),
    ),
    bug(
        "what differs is kept",
        (following.accept_entries, "if not _holds(core, entry):", "if False:"),
    ),
)
def what_differs_is_removed() -> None:
    transcript = with_a_tail_of_its_own()
    third = core_of(transcript, 3)
    do(transcript, "run 1")
    assert third.log.last == core_of(transcript, 2).log.last
    do(transcript, "submit 2 c", "deliver", "submit 2 d e", "deliver persist=2 2>3 persist=3")
    end = third.log.last
    entries = third.log.entries(end.index - 2, end.index - 1)
    assert entries is not None
    before, repeated = entries
    assert repeated.index > third.commit
    joint = LogId(before.term, before.index, before.checksum)
    tell(transcript, 2, 3, AppendEntries(2, joint, bytes(repeated.sealed), 2, round=99))
    assert third.log.last == end
