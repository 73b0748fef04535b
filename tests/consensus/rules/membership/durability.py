"""Durable and volatile groups: which replicas bootstrap them, and which vote in them."""

from mosaik.consensus.effects import LAST_VOTER
from mosaik.consensus.faults import volatile
from mosaik.consensus.membership import (
    bootstrap,
    durability,
    leave,
    merge,
    reconfigure,
)
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import core_of, do, group, matching, voters
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, replaces, returns, skips, wraps

__all__: list[str] = []

ANY_LEARNER_VOTES = bug("the kind of the group is ignored", returns(durability.can_vote, True))


@rule("a volatile replica is not promoted in a durable group", ANY_LEARNER_VOTES)
def killed_volatile_replicas_cost_no_quorum() -> None:
    transcript = group(1, 2, 3)
    lines = do(transcript, "node 4 5 volatile", "bond all", "run 6")
    assert len(matching(lines, "n4 reports: never votes")) == 1
    do(transcript, "crash 4", "crash 5", "crash 3", "run 2", "submit 1 a", "run 0.5")
    leader = core_of(transcript, 1)
    assert leader.is_leader
    assert leader.commit_index == leader.log.last_index


@rule("a volatile replica does not replace a dead or departed durable voter", ANY_LEARNER_VOTES)
def volatile_learner_is_no_substitute() -> None:
    for how in ("crash 3", "close 3"):
        transcript = group(1, 2, 3)
        do(transcript, how, "node 4 volatile", "bond all", "run 10")
        assert voters(transcript, 1) == [1, 2, 3]


@rule("the last durable voter cannot leave the group to a volatile replica", ANY_LEARNER_VOTES)
def last_durable_voter_is_refused() -> None:
    transcript = group(1)
    do(transcript, "submit 1 a", "run 0.3", "node 2 volatile", "bond all", "run 1")
    assert matching(do(transcript, "leave 1", "run 4"), f"n1 answers: refused: {LAST_VOTER}")


@rule("a durable voter that restarts in memory returns as a learner", ANY_LEARNER_VOTES)
def voter_restarted_in_memory_is_a_learner() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 0.3", "crash 3", "node 3 volatile", "bond all", "run 6")
    assert voters(transcript, 1) == [1, 2]
    assert core_of(transcript, 3).commit_index == core_of(transcript, 1).commit_index


@rule(
    "durable replicas bootstrap among themselves, and volatile ones wait for them",
    bug(
        "a volatile replica counts towards bootstrap_expect",
        wraps(
            durability.initial_voters,
            lambda original: (
                lambda core, candidates: (
                    original(core, candidates) if core.parameters.volatile else candidates
                )
            ),
        ),
    ),
    bug(
        "volatile replicas bootstrap first",
        wraps(
            durability.initial_voters,
            lambda original: (
                lambda core, candidates: (
                    [each for each in candidates if each.volatile]
                    if core.parameters.volatile
                    else original(core, candidates)
                )
            ),
        ),
    ),
)
def volatile_replicas_take_no_part_in_a_durable_bootstrap() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 3 volatile expect=3", "node 4 5", "bond all", "run 8")
    assert all(core_of(transcript, number).is_uninitialized for number in range(1, 6))
    do(transcript, "node 6", "bond all", "run 8")
    assert voters(transcript, 1) == [4, 5, 6]
    assert core_of(transcript, 1).configuration.durable


@rule(
    "a volatile group stays volatile when a durable replica joins, and that replica is warned",
    bug(
        "the kind is not recorded",
        edits(bootstrap._propose, "volatile=core.parameters.volatile", "volatile=False"),
    ),
    bug("there is no warning", skips(durability.report_mismatch)),
)
def volatile_group_keeps_its_kind() -> None:
    transcript = group(1, 2, 3, more="volatile")
    lines = do(transcript, "node 4", "bond all", "run 4", "node 5 volatile", "bond all", "run 4")
    assert len(matching(lines, "n4 reports: volatile group")) == 1
    assert voters(transcript, 1) == [1, 2, 3, 4, 5]


@rule(
    "when two empty clusters meet, the volatile one merges into the durable one",
    bug(
        "the lower id wins",
        replaces(merge._loses_tie_break, lambda core, info: info.cluster_id < core.cluster_id),
    ),
)
def empty_volatile_cluster_merges_into_durable_one() -> None:
    orders: set[bool] = set()
    for durable in range(2, 10):
        transcript = Transcript()
        do(transcript, f"node {durable} expect=1", f"node {durable + 10} volatile", "run 2")
        orders.add(
            core_of(transcript, durable).cluster_id < core_of(transcript, durable + 10).cluster_id
        )
        do(transcript, "bond all", "run 2")
        assert voters(transcript, durable + 10) == [durable]
    assert orders == {True, False}


@rule(
    "a volatile learner that stays silent is removed",
    bug("it stays a member", returns(reconfigure._is_gone, False)),
)
def dead_volatile_learners_are_removed() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "node 4 5 6 volatile", "bond all", "run 1")
    assert len(core_of(transcript, 1).configuration.learners) == 3
    do(transcript, "crash 4", "crash 5", "crash 6", "run 6")
    assert not core_of(transcript, 1).configuration.learners


@rule(
    "a durable learner or observer that stays away is removed, and rejoins when it returns",
    bug("it stays", edits(reconfigure._is_gone, "not core.is_bonded(learner.replica)", "False")),
)
def absent_durable_learners_are_removed_and_rejoin() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "node 4", "node 5 observer", "bond all", "run 1", "crash 4", "crash 5", "run 3")
    core = core_of(transcript, 1)
    assert len(learners := core.configuration.learners) == 2
    do(transcript, "run 2")
    assert not core.configuration.learners
    do(transcript, "start 4", "start 5", "bond all", "run 1")
    assert core.configuration.learners == learners


@rule(
    "no loss is declared while a durable learner's removal is uncommitted, because it may be a voter",
    bug(
        "the removal counts at once",
        edits(
            volatile._is_configuration_uncertain, "core.config_index > core.commit_index", "False"
        ),
    ),
)
def uncommitted_removal_of_learner_prevents_loss() -> None:
    transcript = group(1, 2, 3, more="volatile")
    do(transcript, "submit 1 a", "node 4", "bond all", "run 1", "crash 4", "run 3.5")
    do(transcript, "cut 1/2,3", "run 1")
    core = core_of(transcript, 1)
    assert core.config_index > core.commit_index
    do(transcript, "crash 2", "crash 3", "heal", "start 2", "start 3", "bond all", "run 10")
    assert not core.state_loss.cluster_lost


@rule(
    "a sole voter that wants to leave waits for a durable learner that is restarting",
    bug("the request is refused", returns(leave._may_durable_learner_return, False)),
)
def sole_voter_waits_for_restarting_durable_learner() -> None:
    for more in ("", "volatile"):
        transcript = group(1, more=more)
        do(transcript, "submit 1 a", "run 0.3", "node 2", "bond all", "run 1.5")
        assert voters(transcript, 1) == [1]
        do(transcript, "crash 2", "tick 0.1")
        assert not matching(do(transcript, "leave 1"), "n1 answers")
        assert "n1 reports: left" in do(transcript, "start 2", "bond all", "run 2")
        assert core_of(transcript, 2).is_leader


@rule(
    "a sole voter that leaves a volatile group prefers a durable successor",
    bug(
        "the first learner succeeds it", edits(leave._leave_as_sole_voter, "member.volatile)", "0)")
    ),
)
def sole_voter_prefers_durable_successor() -> None:
    transcript = group(1, more="volatile")
    do(transcript, "submit 1 a", "run 0.3", "node 2 volatile", "bond all", "run 1")
    do(transcript, "node 3", "bond all", "run 0.5")
    assert "n1 reports: left" in do(transcript, "leave 1", "run 2")
    assert core_of(transcript, 3).is_leader
