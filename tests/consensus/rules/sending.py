"""Messages that take long to arrive, or are lost."""

from __future__ import annotations

from mosaik.consensus import InTransit, step
from mosaik.consensus.messages import AppendEntries
from mosaik.consensus.raft import follower as following
from mosaik.consensus.raft import leader as replication
from mosaik.consensus.state.core import Core
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import ask, core_of, do, group, said
from tests.consensus.transcript import Transcript

__all__: list[str] = []


def under_way(transcript: Transcript, receiver: int) -> list[AppendEntries]:
    """The messages with entries that a node has not got yet."""
    to = core_of(transcript, receiver).me.peer
    bodies = [
        outgoing.envelope.body for _, outgoing in transcript._under_way if outgoing.peer == to
    ]
    return [body for body in bodies if isinstance(body, AppendEntries) and body.entries]


def slowly(transcript: Transcript, seconds: int) -> Core:
    """n1 says something to n2 that takes so long; the two know that some of it has arrived."""
    first, second = core_of(transcript, 1), core_of(transcript, 2)
    for _ in range(2 * seconds):
        ask(transcript, 1, InTransit(second.me.peer, inbound=False))
        ask(transcript, 2, InTransit(first.me.peer, inbound=True))
        do(transcript, "tick 0.5")
    return first


@rule(
    "who still receives what the leader said is not silent, and neither is the leader: whoever came next "
    "would have to say the same",
    bug(
        "the leader takes it for silence",
        (replication.on_busy, "progress.heard = core.now", "pass"),
    ),
    bug(
        "the follower takes it for silence",
        (following.on_busy, "core.reset_election_timer()", "pass"),
    ),
    bug(
        "it does not shield the leader", (following.on_busy, "core.leader_heard = core.now", "pass")
    ),
)
def a_long_message_deposes_nobody() -> None:
    transcript = group(1, 2)
    do(transcript, "submit 1 a")
    first = slowly(transcript, 10)
    assert first.is_leader
    assert first.term == 1
    second = core_of(transcript, 2)
    assert second.leader == first.me
    assert second.now < second.leader_heard + second.parameters.election_timeout
    do(transcript, "deliver", "run 1")
    assert first.commit == first.log.last_index


def puts_off_an_election(peer: int, *, sends: bool) -> bool:
    """Whether n2 waits longer for a leader, n1, since a long message is on its way from a peer, or to it."""
    transcript = group(1, 2, 3)
    second = core_of(transcript, 2)
    before = second.election_due
    ask(transcript, 2, InTransit(core_of(transcript, peer).me.peer, inbound=sends))
    return second.election_due != before


@rule(
    "only a leader's own messages keep it in office: others may be long, too",
    bug("anybody's do", (following.on_busy, " and core.leader.peer == peer", "")),
)
def long_messages_of_others_shield_nobody() -> None:
    assert puts_off_an_election(1, sends=True)
    assert not puts_off_an_election(3, sends=True)


@rule(
    "a leader that listens for long says nothing by that: it may have lost its office, or its store",
    bug("it does", (step._handle, "if item.sends:", "if True:")),
)
def who_only_listens_is_no_leader() -> None:
    assert not puts_off_an_election(1, sends=False)


@rule(
    "what was lost is sent once, and not for each message behind it that is refused",
    bug(
        "each refusal asks for it again",
        (replication.on_append_reply, "not progress.probing or progress.next != following", "True"),
    ),
)
def many_refusals_are_one() -> None:
    transcript = group(1, 2)
    do(transcript, "submit 1 a", "run 1", "submit 1 b", "drop 1>2")
    sent = do(transcript, *["tick 0.25"] * 3, "deliver 1>2", "deliver 2>1")
    assert len(said(sent, "n2 > n1: AppendEntriesReply t1 refused")) > 1
    assert len(under_way(transcript, 2)) == 1
    do(transcript, "run 1")
    assert core_of(transcript, 2).commit == core_of(transcript, 1).log.last_index


@rule(
    "what a follower has not answered is not sent again with each heartbeat: a link that is slow would never "
    "get rid of it",
    bug(
        "it is",
        (
            replication.heartbeat,
            "    start_round(core)",
            "    for progress in core.progress.values():\n"
            "        progress.probing = False\n"
            "    start_round(core)",
        ),
    ),
)
def a_probe_is_sent_once() -> None:
    transcript = group(1, 2)
    do(transcript, "unbond 1 2", "submit 1 a", "bond 1 2")
    slowly(transcript, 5)
    assert len(under_way(transcript, 2)) == 1
    do(transcript, "deliver", "run 1")
    assert core_of(transcript, 2).commit == core_of(transcript, 1).log.last_index


@rule(
    "whoever was away during an election is not sent the whole log: as a rule it lacks little",
    bug(
        "all of it",
        (step._greet, "if progress.match else core.log.last_index", ""),
    ),
)
def who_was_away_is_not_sent_everything() -> None:
    transcript = group(1, 2, 3)
    do(
        transcript,
        *["submit 1 a"] * 5,
        "run 1",
        "crash 3",
        "transfer 1 2",
        "run 1",
        "start 3",
        "bond all",
    )
    core = core_of(transcript, 3)
    held = core.log.last_index
    assert held == 7
    assert [message.prev_log.index for message in under_way(transcript, 3)] == [held]
    do(transcript, "deliver")
    assert core.log.last_index == held + 1


@rule(
    "of long entries fewer are under way to a follower than of short ones: what waits takes memory",
    bug(
        "messages are counted, however long they are",
        (replication._window_is_full, " or progress.under_way >= window * size", ""),
    ),
)
def long_entries_wait_for_their_turn() -> None:
    transcript = group(1, 2)
    do(transcript, "submit 1 a", "run 1")
    leader = core_of(transcript, 1)
    window = leader.parameters.window * leader.parameters.message_bytes
    long = "x" * (window // 4)
    do(transcript, *[f"submit 1 {long}"] * 8)
    assert len(under_way(transcript, 2)) == 4
    do(transcript, "run 1")
    assert core_of(transcript, 2).commit == leader.log.last_index


@rule(
    "who has not said who he is is asked again: a leader counts on nobody else when a member leaves",
    bug(
        "the greeting of a new bond is enough, though it may be lost",
        (replication.heartbeat, "if neighbour.status is None:", "if False:"),
    ),
)
def a_lost_greeting_is_said_again() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "unbond 1 2", "run 0.1", "bond 1 2", "drop all")
    assert "n3 reports: left" in do(transcript, "leave 3", "run 3")
