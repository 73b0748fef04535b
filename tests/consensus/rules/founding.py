"""When an attempt is founded, and when it is given up."""

from __future__ import annotations

from mosaik.consensus.membership import bootstrap as genesis
from mosaik.consensus.membership import merge as histories
from mosaik.consensus.messages import BootstrapReply, BootstrapVerdict
from mosaik.consensus.state.core import Standing
from mosaik.primitives.entry import EntryKind
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import core_of, do, group, kinds, tell
from tests.consensus.simulation import Property
from tests.consensus.transcript import Transcript

__all__ = ["attempt_without_the_third"]


def attempt_without_the_third(ignored: frozenset[Property] = frozenset()) -> Transcript:
    """n1 leads an attempt of three, which n3 has not accepted."""
    transcript = Transcript(ignored)
    do(transcript, "node 1 2 3 expect=3", "bond all", "deliver", "cut 3/1,2", "tick 0.6")
    do(transcript, "deliver")
    core = core_of(transcript, 1)
    assert core.is_leader
    assert core.attempt is not None
    assert len(core.attempt.initial_config.voters) == 3
    return transcript


@rule(
    "a history is founded only when every founder has accepted: one that has not may found another",
    bug(
        "when a majority has",
        (
            genesis.decide,
            "core.accepts.issuperset(attempt.founders.voters)",
            "2 * len(core.accepts) > len(attempt.founders.voters)",
        ),
    ),
)
def founded_by_all() -> None:
    transcript = attempt_without_the_third()
    assert kinds(core_of(transcript, 1)) == [EntryKind.CONFIG]
    assert kinds(core_of(transcript, 2)) == [EntryKind.CONFIG]
    do(transcript, "repair", "run 1")
    assert core_of(transcript, 1).established


@rule(
    "an attempt is left only when its dissolution is committed: until then another leader may found it",
    bug(
        "as soon as that is appended",
        (histories.apply_dissolve, "or core.marks.abandon > core.commit", ""),
    ),
)
def given_up_by_a_majority() -> None:
    transcript = attempt_without_the_third()
    first, second = core_of(transcript, 1), core_of(transcript, 2)
    for _ in range(40):
        do(transcript, "tick 0.1", "deliver persist=1 persist=2", "deliver 1>2 persist=2")
        if second.fenced:
            break
        do(transcript, "deliver 2>1 persist=1")
    assert first.fenced
    assert second.fenced
    assert first.log.stable == second.log.stable == 2
    assert (first.me.incarnation, second.me.incarnation) == (0, 0)
    assert first.cluster_id == second.cluster_id != b""
    do(transcript, "deliver", "run 0.3")
    assert (first.me.incarnation, second.me.incarnation) == (1, 1)


@rule(
    "a founded history is never dead, whoever says so",
    bug(
        "it is believed",
        (genesis.give_up, "if core.bootstrapped:", "if False:"),
    ),
)
def a_founded_history_does_not_die() -> None:
    # That somebody says so is a bug somewhere, and is reported as one.
    transcript = group(1, 2, 3, ignored=frozenset({Property.NO_BUG_REPORTED}))
    core = core_of(transcript, 2)
    tell(transcript, 3, 2, BootstrapReply(core.cluster_id, BootstrapVerdict.REJECTED))
    assert (core.me.incarnation, core.bootstrapped) == (0, True)


@rule(
    "a founded history is not dissolved by an answer to a proposal",
    bug(
        "it is",
        (
            genesis.on_propose_reply,
            "elif reply.verdict is BootstrapVerdict.ABANDONED and not core.bootstrapped:",
            "elif reply.verdict is BootstrapVerdict.ABANDONED:",
        ),
    ),
)
def a_founded_history_is_not_dissolved_by_an_answer() -> None:
    transcript = group(1, 2, 3)
    core = core_of(transcript, 2)
    tell(transcript, 3, 2, BootstrapReply(core.cluster_id, BootstrapVerdict.ABANDONED))
    assert (core.me.incarnation, core.bootstrapped) == (0, True)


@rule(
    "only a founder's acceptance counts",
    bug(
        "anybody's counts",
        (genesis.on_propose_reply, "if sender in attempt.founders.voters:", "if True:"),
        (
            genesis.decide,
            "core.accepts.issuperset(attempt.founders.voters)",
            "len(core.accepts) >= len(attempt.founders.voters)",
        ),
    ),
)
def a_stranger_accepts_nothing() -> None:
    transcript = attempt_without_the_third()
    core = core_of(transcript, 1)
    do(transcript, "node 9", "bond 1 9", "drop all")
    tell(transcript, 9, 1, BootstrapReply(core.cluster_id, BootstrapVerdict.ACCEPTED))
    assert core_of(transcript, 9).me not in core.accepts
    assert kinds(core) == [EntryKind.CONFIG]


@rule(
    "only `ACCEPTED` is an acceptance",
    bug(
        "any answer is one",
        (genesis.on_propose_reply, "if reply.verdict is BootstrapVerdict.ACCEPTED:", "if True:"),
    ),
)
def to_be_busy_is_not_to_accept() -> None:
    transcript = attempt_without_the_third()
    core = core_of(transcript, 1)
    tell(transcript, 3, 1, BootstrapReply(core.cluster_id, BootstrapVerdict.BUSY))
    assert core_of(transcript, 3).me not in core.accepts
    assert kinds(core) == [EntryKind.CONFIG]


@rule(
    "an attempt that a founder declares dead is left at once; another founder's attempt is not meant",
    bug(
        "nobody listens",
        (genesis.on_propose_reply, "elif reply.verdict is BootstrapVerdict.DEAD:", "elif False:"),
    ),
    bug(
        "every attempt is meant",
        (genesis.on_propose_reply, "or reply.cluster_id != core.cluster_id", ""),
    ),
)
def an_attempt_is_left_when_it_is_dead() -> None:
    # No founder has said so on its disk, as the simulator's rule would have it.
    transcript = attempt_without_the_third(frozenset({Property.SAFE_INCARNATION_END}))
    core = core_of(transcript, 1)
    tell(transcript, 3, 1, BootstrapReply(bytes(32), BootstrapVerdict.REJECTED))
    tell(transcript, 3, 1, BootstrapReply(bytes(32), BootstrapVerdict.ABANDONED))
    tell(transcript, 3, 1, BootstrapReply(bytes(32), BootstrapVerdict.ACCEPTED))
    assert core.me.incarnation == 0
    assert kinds(core) == [EntryKind.CONFIG]
    tell(transcript, 3, 1, BootstrapReply(core.cluster_id, BootstrapVerdict.REJECTED))
    assert (core.me.incarnation, core.cluster_id) == (1, b"")


@rule(
    "an acceptance is a vote in term 1 only",
    bug(
        "it is one in every term",
        (
            genesis._accepted,
            "core.standing is Standing.CANDIDATE and core.term == 1 and",
            "True and",
        ),
    ),
)
def an_acceptance_is_a_vote_in_the_first_term() -> None:
    transcript = attempt_without_the_third()
    do(transcript, "cut 1/2", "run 1.5", "repair", "cut 3/1,2", "drop all")
    core = core_of(transcript, 1)
    assert not core.is_leader
    do(transcript, "stand 1", "deliver 1>2 persist=2 2>1 persist=1")
    assert (core.standing, core.term) == (Standing.CANDIDATE, 2)
    tell(transcript, 2, 1, BootstrapReply(core.cluster_id, BootstrapVerdict.ACCEPTED))
    assert core.standing is Standing.CANDIDATE


@rule(
    "nobody founds while a neighbour has not said who it is: it may have a history, and a store that is slow",
    bug(
        "whoever is silent is nobody",
        (
            genesis._must_wait,
            "core.now < neighbour.heard + core.parameters.dead_voter_timeout",
            "False",
        ),
    ),
)
def a_silent_neighbour_may_have_a_history() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "node 4 expect=1", "bond all", "drop all")
    do(transcript, *["tick 0.5", "drop all"] * 6)
    assert core_of(transcript, 4).pristine
    do(transcript, "unbond 1 4", "unbond 2 4", "unbond 3 4", "bond all", "run 3")
    assert core_of(transcript, 4).cluster_id == core_of(transcript, 1).cluster_id


@rule(
    "who cannot write, and so says nothing, keeps the others from founding for a while only",
    bug(
        "they wait for it",
        (
            genesis._must_wait,
            "core.now < neighbour.heard + core.parameters.dead_voter_timeout",
            "True",
        ),
    ),
)
def a_mute_neighbour_holds_up_nobody_for_ever() -> None:
    transcript = Transcript()
    do(transcript, "node 3 expect=1", "tick 3", "node 1 2", "bond all")
    found_without_the_third(transcript)


@rule(
    "nor is it made a founder again and again, after it once said that it has no history",
    bug(
        "every attempt names it, and fails",
        (
            genesis._pristine_around,
            "if core.now > neighbour.heard + 2 * core.parameters.bootstrap_timeout:",
            "if False:",
        ),
    ),
)
def a_mute_founder_is_done_without() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 3 expect=2", "bond all", "deliver 3>1 3>2")
    found_without_the_third(transcript)


def found_without_the_third(transcript: Transcript) -> None:
    """Its disk takes nothing."""
    for _ in range(120):
        do(transcript, "tick 0.25", *["deliver 1>2 2>1 1>3 2>3 3>1 3>2 persist=1 persist=2"] * 3)
    assert core_of(transcript, 1).bootstrapped
    assert core_of(transcript, 2).bootstrapped
