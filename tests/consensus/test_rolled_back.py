"""What a peer does that knows a store was rolled back, and other lessons of lone exchanges."""

from __future__ import annotations

import msgspec
import pytest

from mosaik.consensus import Envelope, Received
from mosaik.consensus.faults import rollback
from mosaik.consensus.membership import leave, reconfigure
from mosaik.consensus.messages import Phase, Status, Target
from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import Role
from mosaik.primitives.position import Cursor
from tests.consensus.simulation import Property, Violation
from tests.consensus.transcript import Transcript


def play(transcript: Transcript, *commands: str) -> str:
    return "\n".join(line for command in commands for line in transcript.execute(command))


def rolled_back_candidate() -> Transcript:
    """The third never held what the first two committed, and knows that the second confirmed it. The second's
    disk is rolled back; the third says so, and that is lost; then the second stands for election."""
    transcript = Transcript()
    play(
        transcript,
        *("node 1 2 3 expect=3", "bond all", "run 1", "save 2"),
        *("submit 1 a", "drop 1>3", "deliver persist=1 1>2 persist=2 2>1"),
        *("drop 1>3", "tick 0.26", "deliver 1>2 2>1", "deliver 1>3"),
        *("drop all", "crash 1", "crash 2", "roll back 2", "start 2", "tick 1.6", "drop all"),
        *("bond 2 3", "deliver 2>3", "drop 3>2", "campaign 2"),
    )
    return transcript


def test_a_store_that_is_known_to_be_rolled_back_gets_no_vote() -> None:
    transcript = rolled_back_candidate()
    said = play(transcript, *["deliver 2>3 persist=3 3>2 persist=2"] * 8)
    assert "n2 is leader" not in said
    assert "RolledBack" in said
    assert "quarantined" in said or "rolled back" in said


def test_the_planted_bug_that_grants_it_loses_what_was_committed() -> None:
    def trusts(core: Core, replica: object) -> bool:
        return False

    transcript = rolled_back_candidate()
    rounds = ["deliver 2>3 persist=3 3>2 persist=2"] * 8
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(rollback, "is_suspected", trusts)
        with pytest.raises(Violation) as found:
            play(transcript, *rounds)
    assert found.value.property is Property.LEADER_COMPLETENESS


def only_voter_with_a_dead_learner() -> Transcript:
    transcript = Transcript()
    play(
        transcript,
        *("node 1 expect=1", "run 1", "submit 1 a", "run 0.5", "node 2", "bond all", "run 1.2"),
        *("crash 2", "run 2"),
    )
    return transcript


def test_the_only_voter_does_not_leave_the_history_to_a_dead_learner() -> None:
    transcript = only_voter_with_a_dead_learner()
    said = play(transcript, "leave 1", "run 1")
    assert "last voter" in said.lower() or "refused" in said.lower(), said
    assert "commits" in play(transcript, "submit 1 b", "run 1"), "it still serves"


def test_the_planted_bug_that_does_leaves_nobody_who_can_commit() -> None:
    transcript = only_voter_with_a_dead_learner()

    def anybody(core: Core, *_: object, **__: object) -> list[object]:
        return [m for m in core.configuration.members if m.role is Role.LEARNER]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(leave, "_eligible_learners", anybody)
        patch.setattr(reconfigure, "is_caught_up", anybody)
        play(transcript, "leave 1", "run 3")
        assert "commits" not in play(transcript, "submit 1 b", "run 3")


def nothing_yet() -> Status:
    """What a pristine replica says of itself."""
    return Status(
        phase=Phase.UNINITIALIZED,
        term=0,
        last=Cursor(),
        bootstrapped=False,
        has_commands=False,
        leader=None,
        observer=False,
        volatile=False,
        reluctance=1,
        member=False,
    )


def test_a_status_that_names_no_history_ends_no_life() -> None:
    """A pristine replica has no history, and so has a line that somebody made up."""
    transcript = Transcript()
    play(transcript, "node 1 2 expect=2", "bond all", "drop all")
    node, other = transcript._one("1"), transcript._one("2")
    assert other.core is not None
    made_up = msgspec.structs.replace(nothing_yet(), abandoned=((b"", b""),))
    before = node.store.hard_state.incarnation
    envelope = Envelope(b"", other.core.replica, Target(b"", 0), made_up)
    transcript.step(node, (Received(envelope),))
    transcript._persist(node)
    assert node.store.hard_state.incarnation == before


def back_in_an_earlier_life() -> Transcript:
    """Both propose where the other does not hear it, give that up, and found in their second lives. Then the
    second's disk is put back as it was in its first: before it hears of that, it asks to join."""
    transcript = Transcript(frozenset({Property.INCARNATION_INCREASES, Property.ONE_CLUSTER}))
    play(
        transcript,
        *(
            "node 1 2 expect=2",
            "save 2",
            "bond all",
            "deliver",
            "cut 1/2",
            "tick 1.5",
            "drop all",
            "heal",
        ),
        *("run 8", "submit 1 a", "run 1", "crash 2", "roll back 2", "start 2", "bond all"),
    )
    return transcript


def test_a_store_back_in_an_earlier_life_takes_no_part() -> None:
    transcript = back_in_an_earlier_life()
    play(transcript, "run 2")
    core = transcript._one("2").core
    assert core is not None
    assert core.replica.incarnation == 0
    assert core.view.quarantined
    assert transcript._one("2").store.hard_state.quarantine


def test_nobody_sees_that_by_its_log_alone() -> None:
    def unseen(core: Core, replica: object) -> int:
        del core, replica
        return 0

    transcript = back_in_an_earlier_life()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(rollback, "latest_incarnation", unseen)
        play(transcript, "run 2")
        core = transcript._one("2").core
        assert core is not None
        assert not core.view.quarantined
