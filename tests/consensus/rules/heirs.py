"""To whom a leader hands over, and what becomes of it when that one does not take office."""

from __future__ import annotations

from mosaik.consensus import step
from mosaik.consensus.membership import leave as leaving
from mosaik.consensus.membership import reconfigure as changes
from mosaik.consensus.raft import election
from mosaik.consensus.raft import transfer as heirs
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import core_of, do, group, said
from tests.consensus.transcript import Transcript

__all__: list[str] = []


def with_an_heir_that_does_not_stand(*numbers: int) -> Transcript:
    """n2 answers the leader as a healthy replica does, and never takes office; its disk may be full, say."""
    transcript = group(*numbers)
    core_of(transcript, 2).left = True
    return transcript


@rule(
    "a leader that nobody can succeed goes on serving, though it was asked to leave",
    bug(
        "it hands over without end, and takes no commands meanwhile",
        (
            leaving._leave_as_leader,
            "heirs.rested(core, target) and ",
            "",
        ),
    ),
)
def a_leader_without_an_heir_serves() -> None:
    transcript = with_an_heir_that_does_not_stand(1, 2)
    do(transcript, "leave 1", "run 3")
    assert said(do(transcript, "submit 1 a"), "n1 answers: accepted")


@rule(
    "an heir that did not take office is followed by the next",
    bug("it is asked again", (heirs.choose, "key = (-failed, ", "key = (0, ")),
)
def every_heir_gets_a_turn() -> None:
    transcript = with_an_heir_that_does_not_stand(1, 2, 3)
    assert "n1 reports: left" in do(transcript, "leave 1", "run 20")
    assert core_of(transcript, 3).is_leader


@rule(
    "an heir that only started again meanwhile is asked again at once",
    bug(
        "it is waited for, and then passed over for long",
        (leaving._tick_transfer, "if not core.bonded(target) and", "if False and"),
        (step._greet, "core.failed_heirs.pop(replica, None)", "pass"),
    ),
    bug(
        "it does not listen, since it has not heard yet who leads",
        (election.on_timeout_now, "core.leader in (None, sender)", "core.leader == sender"),
    ),
)
def an_heir_may_start_again() -> None:
    transcript = group(1, 2)
    do(transcript, "leave 1")
    assert core_of(transcript, 1).transfer_sent
    do(transcript, "crash 2", "drop all", "tick 0.05", "start 2", "bond all")
    assert "n1 reports: left" in do(transcript, "run 2")


@rule(
    "a caller who names an heir hears whether it leads, also when the connection with it breaks for a moment",
    bug(
        "he is refused at once",
        (leaving._tick_transfer, " and core.transfer_token is None", ""),
    ),
)
def an_heir_may_be_elected_behind_a_broken_link() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "transfer 1 2", "deliver 1>2", "deliver persist=2")
    lines = do(transcript, "unbond 1 2", "run 0.1", "bond all", "run 1")
    assert core_of(transcript, 2).is_leader
    assert said(lines, "n1 answers: done")


@rule(
    "when the only heir does not take office, whoever joins meanwhile becomes one",
    bug(
        "nobody votes while the leader wants to go",
        (
            changes.next_voter,
            "return _best_learner(core)",
            "return None if core.leave_tokens else _best_learner(core)",
        ),
    ),
)
def a_newcomer_is_an_heir() -> None:
    transcript = with_an_heir_that_does_not_stand(1, 2)
    lines = do(transcript, "leave 1", "run 3", "node 3", "bond all", "run 60")
    assert "n1 reports: left" in lines


@rule(
    "one that leaves while another one is dead waits until somebody has taken that one's place",
    bug(
        "nobody does, where three are the fewest",
        (changes._dead, " or _best_learner(core)", ""),
    ),
)
def who_leaves_is_counted_until_the_dead_have_gone() -> None:
    for leaver in (1, 2):
        transcript = group(1, 2, 3)
        do(transcript, "submit 1 a", "run 1", "crash 3", "run 0.3", "node 4", "bond all")
        assert f"n{leaver} reports: left" in do(transcript, "run 1.5", f"leave {leaver}", "run 60")


@rule(
    "so is one that could not take office before",
    bug("that is held against it", (step._greet, "core.failed_heirs.pop(replica, None)", "pass")),
)
def an_heir_that_started_again_is_another() -> None:
    transcript = with_an_heir_that_does_not_stand(1, 2)
    do(transcript, "leave 1", "run 3")
    assert core_of(transcript, 1).is_leader
    assert "n1 reports: left" in do(transcript, "crash 2", "start 2", "bond all", "run 2")


@rule(
    "nobody is made an heir who has not answered for an election timeout",
    bug("a bond is enough", (heirs.choose, "progress.heard < since or ", "")),
)
def a_silent_heir_is_none() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 2/1,3", "run 2", "transfer 1")
    assert core_of(transcript, 1).transfer_target == core_of(transcript, 3).me


@rule(
    "nobody takes the place of one that leaves who has only just come: he may be gone again in a moment",
    bug(
        "whoever holds the log does",
        (
            changes.next_change,
            "_ask_for_proof(core)",
            "_ask_for_proof(core)\n"
            "    if core.removing and core.configuration.learners:\n"
            "        return promote(core, core.configuration.find(core.configuration.learners[0]))",
        ),
    ),
)
def a_newcomer_takes_no_place_in_a_hurry() -> None:
    transcript = group(1, 2)
    do(transcript, "submit 1 a", "run 1", "node 3", "bond all", "run 0.3", "leave 2", "run 0.3")
    leader = core_of(transcript, 1)
    do(transcript, "crash 3", "run 5", "submit 1 b", "run 1")
    assert leader.is_leader
    assert leader.commit == leader.log.last_index


@rule(
    "one that leaves goes as soon as the others have answered, though what they stored was committed before",
    bug(
        "with the next heartbeat",
        (step._conclude, "if core.removing:", "if False:"),
    ),
)
def who_leaves_waits_for_no_heartbeat() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "leave 3", "deliver 3>1")
    do(transcript, "deliver persist=1 1>3 persist=3 3>1")
    leader = core_of(transcript, 1)
    assert leader.commit == leader.log.last_index
    do(transcript, "deliver 1>2 persist=2 2>1")
    assert len(leader.configuration.voters) == 2
