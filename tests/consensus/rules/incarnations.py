"""Replicas that begin anew: whom the others count on meanwhile, and what was asked of them before."""

from __future__ import annotations

from mosaik.consensus import step
from mosaik.consensus.membership import incarnation as incarnations
from mosaik.consensus.membership import leave as leaving
from mosaik.consensus.raft import leader as replication
from tests.consensus.rules.changes import about_to_be_promoted
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import core_of, do, group, said
from tests.consensus.transcript import Transcript

__all__: list[str] = []


@rule(
    "nobody counts on a peer that can be spoken to and has not said yet whether it is the one it was",
    bug(
        "a bond is enough",
        (
            replication.is_there,
            "if neighbour is None or neighbour.replica is None:",
            "if neighbour is None:",
        ),
    ),
)
def who_has_not_spoken_is_not_counted_on() -> None:
    """A learner is about to be promoted, and back, empty, before it has said so."""
    transcript = about_to_be_promoted()
    core, old = core_of(transcript, 1), core_of(transcript, 4).me
    do(transcript, "crash 4", "wipe 4", "start 4", "bond 1 4", "drop all")
    for _ in range(8):
        do(transcript, "tick 0.1", "deliver 1>2 1>3 persist=2 persist=3 persist=1 2>1 3>1")
    assert old not in core.configuration.voters


@rule(
    "nor on one that has said that it is somebody new, whom it takes a moment to let in",
    bug(
        "its peer is there",
        (replication.is_there, "return not neighbour.replaces(replica)", "return True"),
    ),
)
def the_reborn_are_not_counted_on() -> None:
    transcript = group(1, 2, 3)
    third = core_of(transcript, 3).me
    do(transcript, "run 2", "crash 3", "wipe 3", "start 3", "bond 1 3", "deliver 3>1")
    core = core_of(transcript, 1)
    assert core.neighbours[third.peer].replica == core_of(transcript, 3).me
    assert not replication.is_there(core, third)


@rule(
    "who came back as somebody new loses its old vote at once: it may be gone again in a moment",
    bug("at the next heartbeat", (step._on_status, "changes.next_change(core)", "pass")),
)
def a_short_return_leaves_no_vote_behind() -> None:
    transcript = group(1, 2, 3, more="volatile")
    do(transcript, "submit 1 a", "run 1", "crash 3", "drop all", "run 0.3", "start 3", "bond all")
    assert said(do(transcript, "deliver 3>1", "leave 3"), "n3' answers: done")
    do(transcript, "run 10")
    assert len(core_of(transcript, 1).configuration.voters) == 2


@rule(
    "who is told to leave while its founders meet has left when they give up: it founds nothing any more",
    bug("it goes on waiting", (leaving._tick_leave, "if core.pristine:", "if False:")),
    bug(
        "so does who wants others removed",
        (leaving._tick_removals, "if core.pristine:", "if False:"),
    ),
)
def a_history_that_was_given_up_owes_no_answer() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 3 expect=3", "bond all", "deliver")
    while core_of(transcript, 1).attempt is None:
        do(transcript, "tick 0.1")
    do(transcript, "deliver persist=1", "deliver 1>2 persist=2", "deliver 2>1 persist=1")
    do(transcript, "crash 3", "drop all", "leave 1", "remove 2 3")
    lines = do(transcript, "run 60")
    assert said(lines, "n1.1 answers: done")
    assert said(lines, "n2.1 answers: refused")


@rule(
    "a removal that was asked of a leader is answered when the history dissolves into another one",
    bug(
        "it is forgotten with the rest",
        (incarnations._erase, "core.joiners = {}", "core.joiners = core.removing = {}"),
    ),
)
def a_history_that_dissolves_owes_no_answer() -> None:
    transcript = Transcript()
    do(
        transcript,
        "node 1 2 expect=1",
        "cut 1/2",
        "run 1",
        "node 3 4",
        "bond 1 3",
        "bond 2 4",
        "run 8",
    )
    yields, stays = sorted((1, 2), key=lambda n: core_of(transcript, n).cluster_id, reverse=True)
    do(transcript, "repair", "bond 1 2")
    while not core_of(transcript, yields).fenced:
        do(
            transcript,
            "tick 0.05",
            f"deliver {yields}>{stays} persist={stays}",
            f"deliver {stays}>{yields}",
        )
    lines = do(transcript, f"remove {yields} {yields + 2}", "run 5", "bond all", "run 20")
    assert said(lines, f"n{yields}.1 answers")


@rule(
    "a new leader who is to leave first hears who else does: they would hand over to each other",
    bug("he hands over at once", (leaving._leave_as_leader, "if others and", "if False and")),
)
def who_leaves_together_does_not_take_turns() -> None:
    transcript = group(1, 2, 3)
    do(
        transcript,
        "submit 1 a",
        "run 1",
        "leave 2",
        "drop all",
        "transfer 1 2",
        "tick 0.01",
        "deliver",
    )
    core = core_of(transcript, 2)
    assert core.is_leader
    assert core.transfer_target is None
    assert said(do(transcript, "run 5"), "n2 answers: done")
