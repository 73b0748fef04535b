"""Disks that went back in time, and what others remember of them."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from mosaik.consensus import step
from mosaik.consensus.faults import rollback as acked_positions
from mosaik.consensus.membership import bootstrap as genesis
from mosaik.consensus.membership import leave as leaving
from mosaik.consensus.raft import follower as following
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import core_of, do, group, said
from tests.consensus.simulation import Property
from tests.consensus.transcript import Transcript

__all__: list[str] = []


@rule(
    "a leader says how far he is himself, too: if his disk goes back, it is noticed like any other",
    bug(
        "he says it of others only",
        (
            acked_positions.told,
            "{**core.acked_positions, core.me: Cursor(core.term, core.log.stable)}",
            "core.acked_positions",
        ),
    ),
)
def a_leader_that_went_back_is_noticed() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "keep 1", "cut 3/1,2", "submit 1 b", "run 0.7")
    last = core_of(transcript, 1).commit
    do(transcript, "crash 1", "drop all", "roll back 1", "repair", "start 1", "bond all", "deliver")
    assert core_of(transcript, 1).quarantine
    do(transcript, "stand 3", "run 5")
    assert core_of(transcript, 2).is_leader
    assert core_of(transcript, 3).commit > last


def only_voter_again(before: Sequence[str] = (), after: Sequence[str] = ()) -> Transcript:
    """n1 has founded alone. Its disk went back to then, while the others, whom it let in, have gone on.

    Args:
        before: what happened between, before it let them in.
        after: what it did since, before it met them again.
    """
    transcript = group(1, ignored=frozenset(Property))
    do(transcript, "keep 1", *before, "node 2 3", "bond all", "run 15", "submit 1 a", "run 1")
    do(transcript, "crash 1", "run 5", "submit 2 b", "submit 3 b", "run 1")
    do(transcript, "roll back 1", "start 1", *after)
    assert core_of(transcript, 1).is_leader
    do(transcript, "deliver", "bond all", "read 2", "read 3", "run 5")
    return transcript


@rule(
    "who went back to when it was the only voter leads on alone, until another leader contradicts it",
    bug(
        "it takes that for a mistake of the other",
        (following._contradict, "if core.configuration.voters == (core.me,):", "if False:"),
    ),
    bug(
        "it looks only at what it has committed",
        (
            following.on_append_entries,
            '_contradict(core, f"{sender} leads term {message.term} too")',
            "pass",
        ),
    ),
    bug(
        "it looks only at who leads",
        (
            following.on_append_entries,
            '_contradict(core, f"{sender} would replace committed entries")',
            "pass",
        ),
    ),
)
def an_only_voter_that_went_back_is_noticed() -> None:
    """Whichever term it has reached meanwhile, and whatever is asked of the others."""
    commands = ["submit 1 z"] * 20
    restarts = ["crash 1", "start 1"] * 5
    for before, after in (
        ((), ()),
        ((), commands),
        (restarts, commands),
        ((), (*restarts, *commands)),
    ):
        transcript = only_voter_again(before, after)
        assert core_of(transcript, 1).quarantine
        assert [n for n in (2, 3) if core_of(transcript, n).is_leader]


@rule(
    "a store that takes no part founds nothing either, though it is empty",
    bug(
        "it is named, and fails every attempt",
        (genesis._pristine_around, " or status.quarantined", ""),
    ),
)
def a_quarantined_store_is_no_founder() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 3 expect=2", "crash 3")
    store = transcript._one("3").store
    store.hard_state = msgspec.structs.replace(store.hard_state, quarantine=True)
    do(transcript, "start 3", "bond all", "run 30")
    assert core_of(transcript, 1).established
    assert core_of(transcript, 2).established


def put_back(transcript: Transcript) -> None:
    """n2's disk is of an earlier time, and it has not heard of that yet."""
    do(transcript, "keep 2", "submit 1 a", "run 0.6", "submit 1 b", "run 0.6", "crash 2")
    do(transcript, "roll back 2", "start 2", "bond all")


@rule(
    "a store that takes no part hears at least that it was removed, as it has asked",
    bug(
        "it hears nothing, and asks for ever",
        (step._receive, "if isinstance(body, messages.LeaveReply):", "if False:"),
    ),
)
def a_quarantined_store_may_leave() -> None:
    transcript = group(1, 2, 3, 4)
    put_back(transcript)
    do(transcript, "leave 2")
    assert said(do(transcript, "run 20"), "n2 answers: done")
    last = core_of(transcript, 1).log.last_index
    do(transcript, "run 20")
    assert core_of(transcript, 1).log.last_index == last


@rule(
    "what was asked of it for others is answered, too",
    bug(
        "it knows of no leader who could",
        (leaving._whom_to_ask, "core.leader or joining.leader_of(core)", "core.leader"),
    ),
)
def a_quarantined_store_may_have_others_removed() -> None:
    transcript = group(1, 2, 3, 4)
    put_back(transcript)
    do(transcript, "remove 2 4")
    assert said(do(transcript, "run 20"), "n2 answers: done")
