"""Two volatile voters, one of which loses its state: what the other one can know."""

from dataclasses import replace

from mosaik.consensus.faults import volatile
from mosaik.consensus.messages import CommandStatus
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import core_of, do, group, matching, replicate
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, replaces, returns

__all__: list[str] = []


@rule(
    "the last leader of two voters resumes when the other has lost its state, because no election can "
    "have happened",
    bug("it never resumes", returns(volatile._can_resume_leadership, False)),
    bug(
        "a follower resumes too",
        edits(volatile._can_resume_leadership, "core.leader.last_led_term == core.term", "True"),
    ),
    bug(
        "the leader of three resumes too",
        edits(volatile._can_resume_leadership, "len(core.configuration.voters) == 2", "True"),
    ),
    bug(
        "an abandoning leader resumes too",
        edits(volatile._can_resume_leadership, "and not core.is_abandoning", ""),
    ),
)
def last_leader_of_two_resumes() -> None:
    transcript = group(1, 2, more="volatile")
    do(transcript, "submit 1 a", "run 1", "crash 2", "run 3", "start 2", "bond all")
    assert not matching(do(transcript, "run 10", "submit 1 b", "run 1"), "n1 reports: cluster lost")
    first, second = core_of(transcript, 1), core_of(transcript, 2)
    assert first.command_status is CommandStatus.COMMITTED
    assert first.commit_index == first.log.last_index == second.commit_index
    assert len(first.configuration.voters) == 2
    for numbers, gone in (((1, 2), (1,)), ((1, 2, 3), (2, 3))):
        transcript = group(*numbers, more="volatile")
        left = next(number for number in numbers if number not in gone)
        do(transcript, "submit 1 a", "run 1", *[f"crash {number}" for number in gone], "run 3")
        lines = do(transcript, *[f"start {number}" for number in gone], "bond all", "run 10")
        assert matching(lines, f"n{left} reports: cluster lost")

    transcript = pair_merging_into_other_cluster()
    lines = do(transcript, "run 60")
    assert not matching(lines, "n1 is leader")
    assert core_of(transcript, 1).cluster_id == core_of(transcript, 3).cluster_id


@rule(
    "a learner declares a loss later than the voters, because one of them may resume",
    bug(
        "it decides at the same time",
        replaces(volatile._decision_delay, lambda core: core.parameters.bootstrap_timeout),
    ),
)
def learner_decides_after_voters() -> None:
    transcript = group(1, 2, more="volatile")
    do(transcript, "submit 1 a", "run 1", "node 3 observer", "bond all", "run 0.3")
    lines = do(transcript, "crash 2", "run 2", "start 2", "bond all", "run 20")
    assert core_of(transcript, 1).is_leader
    assert not matching(lines, "n3 reports: cluster lost")


def pair_merging_into_other_cluster() -> Transcript:
    """The follower loses its state just as the leader abandons their cluster for one with commands."""
    transcript = Transcript()
    do(transcript, "node 1 2 volatile expect=2", "bond all", "run 2", "node 3 expect=1", "run 6")
    do(transcript, "submit 3 a", "run 1", "crash 2", "bond 1 3", "run 0.3")
    assert core_of(transcript, 1).is_abandoning
    do(transcript, "start 2", "bond all")
    return transcript


@rule(
    "a leader does not resume if the change to two voters is uncommitted, because the third may have "
    "been elected",
    bug(
        "it resumes",
        edits(volatile._can_resume_leadership, "and core.config_index <= core.commit_index", ""),
    ),
)
def leader_does_not_resume_uncommitted_pair() -> None:
    transcript = group(1, 2, 3, more="volatile")
    do(transcript, "submit 1 a", "run 1", "remove 1 3")
    replicate(transcript, 1, 2)
    do(transcript, "drop all", "cut 1/2,3")
    leader = core_of(transcript, 1)
    assert len(leader.configuration.voters) == 2
    do(transcript, "crash 2", "run 3", "heal", "start 2", "bond all")
    assert not matching(do(transcript, "run 30"), "n1 is leader")


@rule(
    "a leader does not resume if it has committed nothing in its term, because it could not replace "
    "the other voter",
    bug(
        "it resumes",
        edits(
            volatile._can_resume_leadership,
            "and core.log.term_at(core.commit_index) == core.term",
            "",
        ),
    ),
)
def leader_does_not_resume_without_commit_in_term() -> None:
    transcript = group(1, 2, more="volatile")
    do(transcript, "submit 1 a", "run 1", "transfer 1 2")
    while not core_of(transcript, 2).is_leader:
        do(transcript, "deliver persist=1 persist=2 1>2 2>1", "tick 0.001")
    do(transcript, "drop all", "crash 1", "run 3", "start 1", "bond all")
    assert matching(do(transcript, "run 30"), "n2 reports: cluster lost")


@rule(
    "with `reset_on_state_loss`, the last leader joins the cluster that the restarted voter has started",
    bug(
        "it resumes, and the two clusters diverge", returns(volatile._has_commands_elsewhere, False)
    ),
)
def resetting_leader_joins_new_cluster() -> None:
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
    "a leader does not resume if the restarted voter has commands of another cluster",
    bug(
        "it resumes, and two clusters accept commands",
        returns(volatile._has_commands_elsewhere, False),
    ),
)
def leader_does_not_resume_beside_cluster_with_commands() -> None:
    transcript = group(1, 2, more="volatile")
    do(transcript, "submit 1 a", "run 1", "cut 1/2", "crash 2", "run 3", "start 2")
    do(transcript, "node 3 volatile", "bond 2 3", "run 8")
    other = 2 if core_of(transcript, 2).is_leader else 3
    lines = do(transcript, f"submit {other} b", "run 1", "heal", "bond all", "run 20")
    assert matching(lines, "n1 reports: cluster lost")
    assert "accepted" not in "".join(do(transcript, "submit 1 c"))
    assert "accepted" in "".join(do(transcript, f"submit {other} d"))


@rule(
    "the last leader of two does not wait for an absent learner, which cannot have been promoted "
    "without it",
    bug(
        "it waits",
        edits(
            volatile.tick,
            "elif _can_resume",
            "elif not _is_configuration_uncertain(core, check) and _can_resume",
        ),
    ),
)
def last_leader_of_two_ignores_absent_learner() -> None:
    transcript = group(1, 2, more="volatile")
    do(transcript, "submit 1 a", "run 1", "node 3 volatile", "bond all", "run 0.3")
    leader = core_of(transcript, 1)
    assert len(leader.configuration.voters) == 2
    assert len(leader.configuration.members) == 3
    do(transcript, "crash 2", "crash 3", "run 3", "start 2", "bond all", "run 20")
    assert leader.is_leader


@rule(
    "an unrelated divergent cluster does not keep the last leader from resuming",
    bug(
        "any divergence prevents it",
        replaces(volatile._has_commands_elsewhere, lambda core: bool(core.merge.divergent)),
    ),
)
def unrelated_divergence_does_not_prevent_resuming() -> None:
    transcript = group(1, 2, more="volatile")
    do(transcript, "submit 1 a", "run 1")
    transcript.scenario = replace(transcript.scenario, expect=1)
    do(transcript, "node 3 volatile", "run 6", "submit 3 b", "run 1")
    assert matching(do(transcript, "bond all", "run 3", "crash 3"), "n1 reports: divergent")
    do(transcript, "run 10", "crash 2", "run 3", "start 2", "bond 1 2", "run 20")
    assert core_of(transcript, 1).is_leader


@rule(
    "a restarted voter abandons its new cluster if that has no commands, and rejoins the last leader",
    bug(
        "the last leader never resumes",
        edits(volatile._has_commands_elsewhere, "and peer.status.has_commands", ""),
    ),
)
def restarted_voter_leaves_empty_cluster() -> None:
    transcript = group(1, 2, more="volatile")
    do(transcript, "submit 1 a", "run 1", "cut 1/2", "crash 2", "run 3", "start 2")
    do(transcript, "node 3 volatile", "bond 2 3", "run 8", "heal", "bond all", "run 30")
    first, second = core_of(transcript, 1), core_of(transcript, 2)
    assert first.command_status is CommandStatus.COMMITTED
    assert first.cluster_id == second.cluster_id
