"""A volatile cluster is declared lost only if no reachable replica can still continue it."""

from dataclasses import replace

import pytest

from mosaik.consensus.faults import volatile
from mosaik.consensus.state.core import Core
from tests.consensus.rules.helpers import core_of
from tests.consensus.transcript import Transcript


def do(transcript: Transcript, *commands: str) -> list[str]:
    return [line.strip() for command in commands for line in transcript.execute(command)]


def grown_group(cut: int | None) -> tuple[Transcript, int]:
    """Bootstrap n1 alone, then add n3 and n2 as voters.

    n3 is partitioned after `cut` steps of 0.05 s. Return the group and the step at which n2 was
    promoted.
    """
    transcript = Transcript()
    do(transcript, "node 1 expect=1 volatile", "run 1", "node 3 volatile", "bond all", "run 4")
    do(transcript, "node 2 volatile", "bond all")
    for count in range(200):
        if count == cut:
            do(transcript, "cut 3/1,2")
        do(transcript, "run 0.05")
        core = transcript._one("1").core
        assert core is not None
        if len(core.view.configuration.voters) == 3:
            return transcript, count
    raise AssertionError("n2 is never promoted")


def survives_with_lagging_voter() -> bool:
    """Return whether the cluster survives a restart of n1 while n3 lags.

    n3 has missed the promotion of n2 and a committed command. In the current configuration, a
    majority can still recover everything.
    """
    transcript, _ = grown_group(grown_group(None)[1])
    do(transcript, "run 0.1", "submit 1 a", "run 0.1")
    cluster_id, _, payload = transcript.workload.acknowledged[-1]
    assert payload == b"a"
    do(transcript, "crash 1", "start 1", "heal", "bond all", "run 8")
    core = transcript._one("2").core
    assert core is not None
    return core.view.cluster_id == cluster_id and not core.view.lost and core.view.commit_index >= 7


def test_lagging_replica_does_not_declare_recoverable_cluster_lost() -> None:
    assert survives_with_lagging_voter()


def never(*_: object) -> bool:
    return False


def decides_immediately(patch: pytest.MonkeyPatch) -> None:
    """Declare the loss without waiting for any peer."""
    patch.setattr(volatile, "_is_configuration_uncertain", never)
    original = volatile.on_status

    def decide_now(core: Core) -> None:
        original(core)
        if core.state_loss.check is not None:
            core.state_loss.check.decide_at = core.now

    patch.setattr(volatile, "on_status", decide_now)


def ignores_peers(patch: pytest.MonkeyPatch) -> None:
    """Wait before declaring the loss, but ignore what the peers report."""
    patch.setattr(volatile, "_may_be_ahead", never)


def test_planted_bug_declares_loss_from_stale_configuration() -> None:
    with pytest.MonkeyPatch.context() as patch:
        decides_immediately(patch)
        assert not survives_with_lagging_voter()


def survives_with_unknown_voters() -> bool:
    """Return whether the cluster survives when n3 does not know its remaining voters.

    n4 and n5 joined while n3 was partitioned. n1 and n2 then lose their state, and n3 reconnects to
    every node but the leader.
    """
    transcript = Transcript()
    do(transcript, "node 1 expect=1 volatile", "run 1", "node 2 3 volatile", "bond all", "run 6")
    do(transcript, "submit 1 a", "run 0.5")
    core = transcript._one("3").core
    assert core is not None
    assert len(core.view.configuration.voters) == 3
    do(transcript, "cut 3/1,2", "node 4 5 volatile", "bond all", "cut 3/4,5", "run 8")
    leader = transcript._one("1").core
    assert leader is not None
    assert len(leader.view.configuration.voters) >= 4
    do(transcript, "transfer 1 5", "run 2")
    for name in "12":
        do(transcript, f"crash {name}", f"start {name}", "bond 1 2", f"bond {name} 4")
        do(transcript, f"bond {name} 5", "run 8")
    do(transcript, "unbond 3 5", "heal", "cut 3/5")
    do(transcript, "bond 3 1", "bond 3 2", "bond 3 4", "run 8")
    core = transcript._one("3").core
    assert core is not None
    return core.view.commit_index > 0 and not core.view.lost


@pytest.mark.slow
def test_lagging_replica_consults_peers_outside_its_configuration() -> None:
    assert survives_with_unknown_voters()


def test_planted_bug_declares_loss_without_consulting_peers() -> None:
    with pytest.MonkeyPatch.context() as patch:
        ignores_peers(patch)
        assert not survives_with_unknown_voters()


def bootstraps_again() -> bool:
    """Return whether two nodes bootstrap after one of them lost a proposal that both had accepted."""
    transcript = Transcript()
    do(
        transcript,
        "node 1 2 expect=2 volatile",
        "bond all",
        "tick 1.5",
        "deliver 1>2 2>1 persist=1",
    )
    do(transcript, "deliver 1>2 persist=2", "drop all")
    proposals = [transcript._one(name).store.hard_state.bootstrap_proposal for name in "12"]
    assert proposals[0] is not None
    assert proposals[0] == proposals[1]
    do(transcript, "crash 2", "start 2", "bond all", "run 20")
    views = [node.core.view for node in transcript.nodes.values() if node.core is not None]
    return len({view.cluster_id for view in views}) == 1 and all(view.online for view in views)


def test_proposal_is_dropped_when_initial_voter_loses_state() -> None:
    assert bootstraps_again()


def test_planted_bug_keeps_dead_proposal_forever() -> None:
    def only_if_bootstrapped(core: Core) -> None:
        if core.is_bootstrapped:
            original(core)

    original = volatile.on_status
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(volatile, "on_status", only_if_bootstrapped)
        assert not bootstraps_again()


def test_learners_bootstrap_again_after_only_voter_loses_state() -> None:
    """No learner was promoted, so they discard the cluster and form a new one with n1."""
    transcript = Transcript()
    do(transcript, "node 1 expect=1 volatile", "run 1", "node 2 3 volatile", "bond all", "run 1.5")
    core = transcript._one("1").core
    assert core is not None
    assert len(core.view.configuration.voters) == 1
    before = core.view.cluster_id
    do(transcript, "crash 1", "start 1", "bond all", "run 20")
    views = [node.core.view for node in transcript.nodes.values() if node.core is not None]
    assert len({view.cluster_id for view in views}) == 1
    assert views[0].cluster_id != before
    assert all(view.online for view in views)


@pytest.mark.parametrize("reset", [False, True])
def test_learner_with_partial_log_detects_lost_cluster(
    reset: bool,
) -> None:
    """It has not received the entry that admits it, and never will."""
    transcript = Transcript()
    transcript.scenario = replace(transcript.scenario, reset_on_state_loss=reset, window=1)
    do(transcript, "node 1 expect=1 volatile message=1", "run 1")
    do(
        transcript,
        "submit 1 " + " ".join("abcdefghijklmnopqrst"),
        "run 1",
        "node 2 volatile",
        "bond 1 2",
    )
    learner = core_of(transcript, 2)
    for _ in range(200):
        if learner.log.last_index >= 5:
            break
        do(transcript, "deliver 1>2 persist=2", "deliver 2>1 persist=1", "tick 0.01")
    assert learner.log.last_index >= 5
    assert learner.configuration.find(learner.me) is None
    lines = do(transcript, "crash 1", "start 1", "bond all", "run 30")
    assert reset or any("n2 reports: cluster lost" in line for line in lines)
    assert core_of(transcript, 1).is_bootstrapped is reset
