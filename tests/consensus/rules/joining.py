"""Which history a pristine replica joins, and until when it may think better of it."""

from __future__ import annotations

from mosaik.consensus import Received
from mosaik.consensus.membership import join as joining
from mosaik.consensus.messages import AppendEntries, Envelope, Phase, Status, Target
from mosaik.consensus.state.core import Core
from mosaik.primitives.hard_state import LogId
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import ask, core_of, do, group, status, tell
from tests.consensus.transcript import Transcript

__all__: list[str] = []

LOW, HIGH, HIGHEST = b"\x01" * 32, b"\x02" * 32, b"\x03" * 32


def hears(*members: tuple[bytes, Status]) -> tuple[Transcript, list[str]]:
    """The pristine n1 hears of these histories, in one step; what happens then."""
    transcript = Transcript()
    do(transcript, "node 1 2 3 4 expect=4", "bond all", "drop all")
    me = core_of(transcript, 1).me
    spoken = [
        Received(
            Envelope(cluster_id, core_of(transcript, n).me, Target(me.store, me.incarnation), what)
        )
        for n, (cluster_id, what) in enumerate(members, start=2)
    ]
    return transcript, ask(transcript, 1, *spoken)


def joins(*members: tuple[bytes, Status]) -> bytes:
    """Which of these histories it binds itself to."""
    return core_of(hears(*members)[0], 1).cluster_id


# -- which ------------------------------------------------------------------------------------------


@rule(
    "a history with committed commands is joined before one without: the others will dissolve into it",
    bug(
        "the lowest id is joined",
        (joining._choose, "(not histories[each], each)", "each"),
    ),
)
def commands_before_the_lowest_id() -> None:
    assert joins((LOW, status()), (HIGH, status(has_client=True)), (HIGHEST, status())) == HIGH


@rule(
    "of several histories without commands the one with the lowest id is joined, as they all will do",
    bug(
        "the highest id is joined",
        (joining._choose, "_bind(core, min(", "_bind(core, max("),
    ),
)
def the_lowest_id_otherwise() -> None:
    assert joins((HIGH, status()), (LOW, status()), (HIGHEST, status())) == LOW


@rule(
    "a history that was asked in vain has its next turn after the others: its majority may be gone for good",
    bug(
        "it is asked again and again",
        (joining._ask, "core.vain.setdefault(core.cluster_id, core.now)", "pass"),
    ),
    bug(
        "it is given up at once, although it has commands and may have a leader in a moment",
        (joining._choose, "core.now >= since + patience", "True"),
    ),
)
def what_is_left_of_a_group_keeps_no_newcomer() -> None:
    """n1 is left of a group of two with a command; n3 leads another one, which has none."""
    transcript = Transcript()
    do(transcript, "node 1 2 expect=1", "bond all", "run 2", "submit 1 x", "run 1", "crash 2")
    do(transcript, "node 3", "run 4", "node 4", "bond 1 4", "bond 3 4", "run 5")
    leader, newcomer = core_of(transcript, 3), core_of(transcript, 4)
    assert newcomer.cluster_id != leader.cluster_id, "a restart of the other may take that long"
    do(transcript, "run 5")
    assert leader.configuration.find(newcomer.me) is not None


@rule(
    "of several histories that hold commands none is joined, and that is said: nobody may choose",
    bug("the first is joined", (joining._choose, "if len(living) > 1:", "if False:")),
)
def none_of_several_with_commands() -> None:
    members = ((LOW, status(has_client=True)), (HIGH, status(has_client=True)), (HIGHEST, status()))
    transcript, lines = hears(*members)
    assert core_of(transcript, 1).pristine
    assert "n1 reports: divergent cluster" in lines


@rule(
    "only what a founded history's member says is an invitation",
    bug("an attempt is joined", (joining._choose, "not status.bootstrapped or ", "")),
    bug("so is what somebody saw who was removed", (joining._choose, "not status.member or ", "")),
    bug("so is a history that is lost", (joining._choose, " or status.lost", "")),
)
def what_cannot_be_joined() -> None:
    assert joins((LOW, status())) == LOW
    assert not joins((LOW, status(phase=Phase.BOOTSTRAPPING, bootstrapped=False)))
    assert not joins((LOW, status(member=False)))
    assert not joins((LOW, status(lost=True)))


@rule(
    "a history that this store knows to be dissolved is not joined, whoever is still in it",
    bug("it is", (joining._choose, "neighbour.cluster_id in core.abandoned or ", "")),
)
def a_dissolved_history_is_not_joined() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 expect=2", "bond all", "drop all")
    core = core_of(transcript, 1)
    core.abandoned[LOW] = HIGH
    tell(transcript, 2, 1, status(), cluster_id=LOW)
    assert core.pristine
    tell(transcript, 2, 1, status(), cluster_id=HIGH)
    assert core.cluster_id == HIGH


# -- giving up --------------------------------------------------------------------------------------


def bound_to_a_silent_history() -> Transcript:
    transcript, _ = hears((LOW, status()))
    assert core_of(transcript, 1).cluster_id == LOW
    return transcript


@rule(
    "a join that nobody answers is given up: the next life may choose anew",
    bug("it never is", (joining._ask, "if _gave_nothing(core) and", "if False and")),
)
def a_join_is_given_up() -> None:
    transcript = bound_to_a_silent_history()
    do(transcript, *["tick 0.2", "drop all", "deliver persist=1"] * 15)
    assert core_of(transcript, 1).me.incarnation > 0


@rule(
    "a join is given up only before any AppendEntries came: later on something may have been acknowledged",
    bug(
        "while the log is empty",
        (joining._gave_nothing, "empty and not core.heard_append", "empty"),
    ),
)
def a_join_that_was_heard_is_kept() -> None:
    transcript = bound_to_a_silent_history()
    # It does not join the empty log, so that this stays empty.
    entries = AppendEntries(1, LogId(1, 5, 77), b"", 0, 1)
    tell(transcript, 2, 1, entries, cluster_id=LOW)
    do(transcript, *["tick 0.2", "drop all", "deliver persist=1"] * 25)
    core = core_of(transcript, 1)
    assert (core.me.incarnation, core.cluster_id) == (0, LOW)
    assert core.log.last_index == 0


@rule(
    "a learner with entries does not give up its join, after a restart either",
    bug(
        "what it holds is not looked at",
        (Core.__init__, "heard_append=recovered.tail.index > 0", "heard_append=False"),
        (
            joining._gave_nothing,
            "empty = core.log.last_index == 0 and not core.suspect",
            "empty = True",
        ),
    ),
)
def a_join_with_entries_is_kept() -> None:
    transcript = group(1, 2)
    do(
        transcript,
        "node 3 observer",
        "bond all",
        "run 1",
        "crash 1",
        "crash 2",
        "crash 3",
        "start 3",
    )
    before = core_of(transcript, 3).me
    do(transcript, "run 5")
    assert core_of(transcript, 3).me == before
