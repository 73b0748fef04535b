"""The detection of rolled-back stores by their peers, and two related edge cases."""

import msgspec
import pytest

from mosaik.consensus import Envelope, Received
from mosaik.consensus.faults import rollback
from mosaik.consensus.membership import leave, reconfigure
from mosaik.consensus.messages import Phase, Status, Target
from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import Role
from mosaik.primitives.position import Cursor
from tests.consensus.transcript import Transcript
from tests.simulation.core import Property, Violation


def play(transcript: Transcript, *commands: str) -> str:
    return "\n".join(line for command in commands for line in transcript.execute(command))


def rolled_back_candidate() -> Transcript:
    """Return a group in which the rolled-back n2 has just started to campaign.

    n3 lacks an entry that n1 and n2 committed, but knows that n2 acknowledged it. The rollback
    notice from n3 to n2 is lost.
    """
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


def test_voter_denies_vote_to_rolled_back_candidate() -> None:
    transcript = rolled_back_candidate()
    output = play(transcript, *["deliver 2>3 persist=3 3>2 persist=2"] * 8)
    assert "n2 is leader" not in output
    assert "RolledBack" in output
    assert "quarantined" in output or "rolled back" in output


def test_planted_bug_that_grants_vote_loses_committed_entry() -> None:
    def never_suspects(core: Core, replica: object) -> bool:
        return False

    transcript = rolled_back_candidate()
    rounds = ["deliver 2>3 persist=3 3>2 persist=2"] * 8
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(rollback, "is_suspected", never_suspects)
        with pytest.raises(Violation) as raised:
            play(transcript, *rounds)
    assert raised.value.property is Property.LEADER_COMPLETENESS


def only_voter_with_a_dead_learner() -> Transcript:
    transcript = Transcript()
    play(
        transcript,
        *("node 1 expect=1", "run 1", "submit 1 a", "run 0.5", "node 2", "bond all", "run 1.2"),
        *("crash 2", "run 2"),
    )
    return transcript


def test_only_voter_cannot_leave_if_learner_is_down() -> None:
    transcript = only_voter_with_a_dead_learner()
    output = play(transcript, "leave 1", "run 1")
    assert "last voter" in output.lower() or "refused" in output.lower(), output
    assert "commits" in play(transcript, "submit 1 b", "run 1"), "the group must still commit"


def test_planted_bug_that_promotes_dead_learner_stalls_group() -> None:
    transcript = only_voter_with_a_dead_learner()

    def any_learner(core: Core, *_: object, **__: object) -> list[object]:
        return [m for m in core.configuration.members if m.role is Role.LEARNER]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(leave, "_eligible_learners", any_learner)
        patch.setattr(reconfigure, "is_caught_up", any_learner)
        play(transcript, "leave 1", "run 3")
        assert "commits" not in play(transcript, "submit 1 b", "run 3")


def uninitialized_status() -> Status:
    """Return the status of an uninitialized replica."""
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


def test_status_with_empty_abandoned_cluster_id_is_ignored() -> None:
    """The empty id in a forged status must not match the empty id of an uninitialized replica."""
    transcript = Transcript()
    play(transcript, "node 1 2 expect=2", "bond all", "drop all")
    node, other = transcript._one("1"), transcript._one("2")
    assert other.core is not None
    forged = msgspec.structs.replace(uninitialized_status(), abandoned=((b"", b""),))
    before = node.store.hard_state.incarnation
    envelope = Envelope(b"", other.core.replica, Target(b"", 0), forged)
    transcript.step(node, (Received(envelope),))
    transcript._persist(node)
    assert node.store.hard_state.incarnation == before


def rolled_back_incarnation() -> Transcript:
    """Return a group in which the disk of n2 is rolled back to an earlier incarnation.

    Both nodes propose a bootstrap while partitioned, withdraw it, and bootstrap in their second
    incarnations. After the rollback, n2 asks to join before it learns of that.
    """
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


def test_store_rolled_back_to_earlier_incarnation_is_quarantined() -> None:
    transcript = rolled_back_incarnation()
    play(transcript, "run 2")
    core = transcript._one("2").core
    assert core is not None
    assert core.replica.incarnation == 0
    assert core.view.quarantined
    assert transcript._one("2").store.hard_state.quarantine


def test_planted_bug_that_ignores_incarnation_misses_rollback() -> None:
    def no_incarnation(core: Core, replica: object) -> int:
        del core, replica
        return 0

    transcript = rolled_back_incarnation()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(rollback, "latest_incarnation", no_incarnation)
        play(transcript, "run 2")
        core = transcript._one("2").core
        assert core is not None
        assert not core.view.quarantined
