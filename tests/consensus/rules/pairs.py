"""Two voters in memory, of which one forgets: what the other one can know."""

from __future__ import annotations

from dataclasses import replace

from mosaik.consensus.faults import volatile as lost
from mosaik.consensus.messages import CommandStatus
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import answer, core_of, do, group, said
from tests.consensus.transcript import Transcript

__all__: list[str] = []


@rule(
    "who has led a pair goes on when the other one has forgotten: nobody was elected without it",
    bug("nobody can know that", (lost._misses_nothing, "return (", "return False and (")),
    bug("so does who has not led it", (lost._misses_nothing, "core.led == core.term", "True")),
    bug("and one of three", (lost._misses_nothing, "len(voters) == 2", "True")),
    bug("and one that is about to dissolve", (lost._misses_nothing, "and not core.fenced", "")),
)
def who_led_a_pair_misses_nothing() -> None:
    transcript = group(1, 2, more="volatile")
    do(transcript, "submit 1 a", "run 1", "crash 2", "run 3", "start 2", "bond all")
    assert not said(do(transcript, "run 10", "submit 1 b", "run 1"), "n1 reports: cluster lost")
    first, second = core_of(transcript, 1), core_of(transcript, 2)
    assert first.client_class is CommandStatus.COMMITTED
    assert first.commit == first.log.last_index == second.commit
    assert len(first.configuration.voters) == 2
    for numbers, gone in (((1, 2), (1,)), ((1, 2, 3), (2, 3))):
        transcript = group(*numbers, more="volatile")
        left = next(number for number in numbers if number not in gone)
        do(transcript, "submit 1 a", "run 1", *[f"crash {number}" for number in gone], "run 3")
        lines = do(transcript, *[f"start {number}" for number in gone], "bond all", "run 10")
        assert said(lines, f"n{left} reports: cluster lost")

    transcript = pair_that_meets_another_group()
    lines = do(transcript, "run 60")
    assert not said(lines, "n1 is leader")
    assert core_of(transcript, 1).cluster_id == core_of(transcript, 3).cluster_id


@rule(
    "a learner leaves the verdict to the voters: one of them may know that nothing is lost",
    bug(
        "it judges as soon as they do",
        (
            lost.consider,
            "core.parameters.bootstrap_timeout * (1 if core.is_voter else 2)",
            "core.parameters.bootstrap_timeout",
        ),
    ),
)
def a_learner_judges_after_the_voters() -> None:
    transcript = group(1, 2, more="volatile")
    do(transcript, "submit 1 a", "run 1", "node 3 observer", "bond all", "run 0.3")
    lines = do(transcript, "crash 2", "run 2", "start 2", "bond all", "run 20")
    assert core_of(transcript, 1).is_leader
    assert not said(lines, "n3 reports: cluster lost")


def pair_that_meets_another_group() -> Transcript:
    """Its follower forgets just when the leader gives their history up for one that holds commands."""
    transcript = Transcript()
    do(transcript, "node 1 2 volatile expect=2", "bond all", "run 2", "node 3 expect=1", "run 6")
    do(transcript, "submit 3 a", "run 1", "crash 2", "bond 1 3", "run 0.3")
    assert core_of(transcript, 1).fenced
    do(transcript, "start 2", "bond all")
    return transcript


@rule(
    "who led a pair does not go on where it cannot know",
    bug(
        "the pair itself was not committed: the third one may have been elected",
        (lost._misses_nothing, "and core.config_index <= core.commit", ""),
    ),
)
def a_pair_that_was_not_agreed_on_is_none() -> None:
    transcript = group(1, 2, 3, more="volatile")
    do(transcript, "submit 1 a", "run 1", "remove 1 3")
    answer(transcript, 1, 2)
    do(transcript, "drop all", "cut 1/2,3")
    leader = core_of(transcript, 1)
    assert len(leader.configuration.voters) == 2
    do(transcript, "crash 2", "run 3", "repair", "start 2", "bond all")
    assert not said(do(transcript, "run 30"), "n1 is leader")


@rule(
    "nor where nothing was committed in its term: it could replace nobody",
    bug(
        "it leads in vain",
        (lost._misses_nothing, "and core.log.term_at(core.commit) == core.term", ""),
    ),
)
def a_term_without_a_commit_replaces_nobody() -> None:
    transcript = group(1, 2, more="volatile")
    do(transcript, "submit 1 a", "run 1", "transfer 1 2")
    while not core_of(transcript, 2).is_leader:
        do(transcript, "deliver persist=1 persist=2 1>2 2>1", "tick 0.001")
    do(transcript, "drop all", "crash 1", "run 3", "start 1", "bond all")
    assert said(do(transcript, "run 30"), "n2 reports: cluster lost")


@rule(
    "who is to forget a lost history does so where the other one has begun a new one, and they are one group",
    bug(
        "it goes on, and both keep what cannot be merged",
        (lost._misses_nothing, "and not _goes_on_elsewhere(core)", ""),
    ),
)
def who_is_to_forget_joins_the_other() -> None:
    transcript = Transcript()
    transcript.scenario = replace(transcript.scenario, reset_on_state_loss=True)
    do(transcript, "node 1 volatile expect=1", "run 6", "submit 1 a")
    do(transcript, "node 2 volatile expect=1", "bond all", "run 12")
    assert len(core_of(transcript, 1).configuration.voters) == 2
    do(
        transcript,
        "crash 2",
        "run 1",
        "start 2",
        "run 10",
        "submit 2 b",
        "run 1",
        "bond all",
        "run 60",
    )
    assert core_of(transcript, 1).cluster_id == core_of(transcript, 2).cluster_id


@rule(
    "nor does anybody else go on where the one that forgot has acknowledged commands of another history",
    bug(
        "it does, and two groups take commands",
        (lost._misses_nothing, "and not _goes_on_elsewhere(core)", ""),
    ),
)
def one_of_two_histories_goes_on() -> None:
    transcript = group(1, 2, more="volatile")
    do(transcript, "submit 1 a", "run 1", "cut 1/2", "crash 2", "run 3", "start 2")
    do(transcript, "node 3 volatile", "bond 2 3", "run 8")
    other = 2 if core_of(transcript, 2).is_leader else 3
    lines = do(transcript, f"submit {other} b", "run 1", "repair", "bond all", "run 20")
    assert said(lines, "n1 reports: cluster lost")
    assert "accepted" not in "".join(do(transcript, "submit 1 c"))
    assert "accepted" in "".join(do(transcript, f"submit {other} d"))


@rule(
    "who led a pair waits for no learner that is gone: nobody was promoted without it",
    bug(
        "it might have been",
        (
            lost.tick,
            "if _misses_nothing(core):",
            "if not _somebody_may_know_more(core, core.loss) and _misses_nothing(core):",
        ),
    ),
)
def who_led_a_pair_waits_for_nobody() -> None:
    transcript = group(1, 2, more="volatile")
    do(transcript, "submit 1 a", "run 1", "node 3 volatile", "bond all", "run 0.3")
    leader = core_of(transcript, 1)
    assert len(leader.configuration.voters) == 2
    assert len(leader.configuration.members) == 3
    do(transcript, "crash 2", "crash 3", "run 3", "start 2", "bond all", "run 20")
    assert leader.is_leader


@rule(
    "a group that goes on apart since long ago keeps nobody from leading his own again",
    bug(
        "any other history does",
        (lost._misses_nothing, "and not _goes_on_elsewhere(core)", "and not core.divergent"),
    ),
)
def an_old_divergence_does_not_matter() -> None:
    transcript = group(1, 2, more="volatile")
    do(transcript, "submit 1 a", "run 1")
    transcript.scenario = replace(transcript.scenario, expect=1)
    do(transcript, "node 3 volatile", "run 6", "submit 3 b", "run 1")
    assert said(do(transcript, "bond all", "run 3", "crash 3"), "n1 reports: divergent")
    do(transcript, "run 10", "crash 2", "run 3", "start 2", "bond 1 2", "run 20")
    assert core_of(transcript, 1).is_leader


@rule(
    "one whose new history holds no command gives that up, and joins who led the pair again",
    bug(
        "he waits for it for ever", (lost._goes_on_elsewhere, "and neighbour.status.has_client", "")
    ),
)
def an_empty_history_gives_way() -> None:
    transcript = group(1, 2, more="volatile")
    do(transcript, "submit 1 a", "run 1", "cut 1/2", "crash 2", "run 3", "start 2")
    do(transcript, "node 3 volatile", "bond 2 3", "run 8", "repair", "bond all", "run 30")
    first, second = core_of(transcript, 1), core_of(transcript, 2)
    assert first.client_class is CommandStatus.COMMITTED
    assert first.cluster_id == second.cluster_id
