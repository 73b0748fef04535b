"""When a volatile history is given up, and when not yet."""

from __future__ import annotations

from dataclasses import replace

import pytest

from mosaik.consensus.faults import volatile
from mosaik.consensus.state.core import Core
from tests.consensus.rules.helpers import core_of
from tests.consensus.transcript import Transcript


def do(transcript: Transcript, *commands: str) -> list[str]:
    return [line.strip() for command in commands for line in transcript.execute(command)]


def grown(cut: int | None) -> tuple[Transcript, int]:
    """n1 founds alone and takes n3 and then n2 in as voters. After so many twentieths of a second n3 is
    cut off. Answers after how many n2 was promoted."""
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


def is_kept() -> bool:
    """n3 has not heard of the promotion, nor of a command that n1 and n2 committed; n1 restarts. Two of
    three voters still know everything."""
    transcript, _ = grown(grown(None)[1])
    do(transcript, "run 0.1", "submit 1 a", "run 0.1")
    cluster_id, _, payload = transcript.workload.acknowledged[-1]
    assert payload == b"a"
    do(transcript, "crash 1", "start 1", "heal", "bond all", "run 8")
    core = transcript._one("2").core
    assert core is not None
    return core.view.cluster_id == cluster_id and not core.view.lost and core.view.commit_index >= 7


def test_one_that_lags_does_not_give_up_what_others_still_hold() -> None:
    assert is_kept()


def nobody(*_: object) -> bool:
    return False


def at_once(patch: pytest.MonkeyPatch) -> None:
    """Nobody waits for anybody."""
    patch.setattr(volatile, "_is_configuration_uncertain", nobody)
    consider = volatile.on_status

    def judge(core: Core) -> None:
        consider(core)
        if core.state_loss.check is not None:
            core.state_loss.check.decide_at = core.now

    patch.setattr(volatile, "on_status", judge)


def nobody_is_asked(patch: pytest.MonkeyPatch) -> None:
    """The verdict waits, but not for what others say."""
    patch.setattr(volatile, "_may_be_ahead", nobody)


def test_it_would_at_once_by_its_own_old_configuration() -> None:
    with pytest.MonkeyPatch.context() as patch:
        at_once(patch)
        assert not is_kept()


def is_kept_for_strangers() -> bool:
    """n3 does not know that n4 and n5 are voters: they came when it was cut off. Then n1 and n2 forget, and
    n3 meets everybody but the leader."""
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


def test_one_that_lags_asks_those_whom_it_does_not_know_as_members() -> None:
    assert is_kept_for_strangers()


def test_it_would_give_up_what_they_hold() -> None:
    with pytest.MonkeyPatch.context() as patch:
        nobody_is_asked(patch)
        assert not is_kept_for_strangers()


def begins_anew() -> bool:
    """Two founders accept an attempt, and one of them forgets before it is founded."""
    transcript = Transcript()
    do(
        transcript,
        "node 1 2 expect=2 volatile",
        "bond all",
        "tick 1.5",
        "deliver 1>2 2>1 persist=1",
    )
    do(transcript, "deliver 1>2 persist=2", "drop all")
    attempts = [transcript._one(name).store.hard_state.bootstrap_proposal for name in "12"]
    assert attempts[0] is not None
    assert attempts[0] == attempts[1]
    do(transcript, "crash 2", "start 2", "bond all", "run 20")
    views = [node.core.view for node in transcript.nodes.values() if node.core is not None]
    return len({view.cluster_id for view in views}) == 1 and all(view.online for view in views)


def test_an_attempt_whose_founders_forgot_is_given_up() -> None:
    assert begins_anew()


def test_it_would_be_held_for_ever() -> None:
    def founded_only(core: Core) -> None:
        if core.is_bootstrapped:
            consider(core)

    consider = volatile.on_status
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(volatile, "on_status", founded_only)
        assert not begins_anew()


def test_learners_that_know_no_more_let_a_lost_history_go() -> None:
    """The only voter forgot, and nobody was promoted: those who remain begin anew, with n1."""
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


@pytest.mark.parametrize("forget", [False, True])
def test_a_learner_that_got_half_of_a_lost_history_does_not_hold_the_others_up(
    forget: bool,
) -> None:
    """It has not heard of the entry that admits it, and never will."""
    transcript = Transcript()
    transcript.scenario = replace(transcript.scenario, reset_on_state_loss=forget, window=1)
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
    said = do(transcript, "crash 1", "start 1", "bond all", "run 30")
    assert forget or any("n2 reports: cluster lost" in line for line in said)
    assert core_of(transcript, 1).is_bootstrapped is forget
