"""Bugs in how histories begin and end."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from mosaik.consensus import step
from mosaik.consensus.effects import Accepted
from mosaik.consensus.inputs import Submit
from mosaik.consensus.membership import bootstrap as genesis
from mosaik.consensus.membership import durability
from mosaik.consensus.membership import incarnation as incarnations
from mosaik.consensus.membership import merge as histories
from mosaik.consensus.messages import (
    BootstrapReply,
    BootstrapRequest,
    BootstrapVerdict,
    ClusterInfo,
    CommandStatus,
)
from mosaik.consensus.state.core import Core
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.membership import Member, Replica
from mosaik.testing.simulation.checks.store import PlainStore
from tests.consensus.mutants.registry import mutant, nothing
from tests.consensus.mutants.scenarios import (
    CHURN,
    GENESIS,
    MEETING,
    MEETING_UNDER_LOAD,
    OVERLAP,
    THREE,
)
from tests.consensus.simulation import NodePlan, Property
from tests.consensus.simulation.faults import Faults
from tests.consensus.simulation.node import SimNode

__all__: list[str] = []


# -- genesis ----------------------------------------------------------------------------------------


@mutant(Property.DURABLE_ACCEPT, Property.DURABLE_TERM, scenario=GENESIS)
def acceptance_is_not_persisted(patch: pytest.MonkeyPatch) -> None:
    def accept(core: Core, attempt: Any) -> None:
        patch.setattr(Core, "mark_dirty", nothing)
        accepted(core, attempt)
        patch.setattr(Core, "mark_dirty", mark)

    accepted, mark = genesis.accept, Core.mark_dirty
    patch.setattr(genesis, "accept", accept)


def _accepts_again(patch: pytest.MonkeyPatch) -> None:
    def on_propose(core: Core, sender: Replica, message: BootstrapRequest) -> None:
        attempt = message.proposal
        undecided = core.attempt is not None and core.log.last_index == 1
        named = core.me in attempt.initial_config.voters
        if undecided and named and core.cluster_id != attempt.cluster_id:
            genesis.accept(core, attempt)
            core.send(sender, BootstrapReply(attempt.cluster_id, BootstrapVerdict.ACCEPTED))
        else:
            before(core, sender, message)

    before = genesis.on_propose
    patch.setattr(genesis, "on_propose", on_propose)
    patch.setitem(step._HANDLERS, BootstrapRequest, on_propose)


@mutant(Property.ONE_CLUSTER, scenario=OVERLAP)
def a_store_accepts_two_attempts(patch: pytest.MonkeyPatch) -> None:
    _accepts_again(patch)


@mutant(
    Property.DISJOINT_CLUSTERS,
    scenario=OVERLAP,
    ignoring=(
        Property.ONE_CLUSTER,
        Property.ONE_VOTE,
        Property.DURABLE_ACCEPT,
        Property.NO_BUG_REPORTED,
        Property.DEAD_PROPOSAL,
        Property.SAFE_INCARNATION_END,
    ),
)
def a_store_founds_two_histories(patch: pytest.MonkeyPatch) -> None:
    _accepts_again(patch)


@mutant(
    Property.NO_BUG_REPORTED,
    scenario=OVERLAP,
    ignoring=(
        Property.ONE_CLUSTER,
        Property.ONE_VOTE,
        Property.DURABLE_ACCEPT,
        Property.DEAD_PROPOSAL,
        Property.SAFE_INCARNATION_END,
        Property.DISJOINT_CLUSTERS,
    ),
)
def a_founder_hears_that_its_founded_history_is_dead(patch: pytest.MonkeyPatch) -> None:
    _accepts_again(patch)


@mutant(Property.UNANIMOUS_BOOTSTRAP, scenario=GENESIS)
def founded_with_a_majority_of_accepts(patch: pytest.MonkeyPatch) -> None:
    founds_with_a_majority(patch)


@mutant(
    Property.DISJOINT_CLUSTERS,
    scenario=GENESIS,
    ignoring=(
        Property.UNANIMOUS_BOOTSTRAP,
        Property.DEAD_PROPOSAL,
        Property.NO_BUG_REPORTED,
        Property.SAFE_INCARNATION_END,
    ),
)
def a_majority_of_accepts_founds_two_histories(patch: pytest.MonkeyPatch) -> None:
    founds_with_a_majority(patch)


@mutant(
    Property.DEAD_PROPOSAL,
    scenario=GENESIS,
    seeds=400,
    ignoring=(
        Property.UNANIMOUS_BOOTSTRAP,
        Property.NO_BUG_REPORTED,
        Property.SAFE_INCARNATION_END,
        Property.DISJOINT_CLUSTERS,
    ),
)
def a_majority_of_accepts_founds_what_is_dead(patch: pytest.MonkeyPatch) -> None:
    founds_with_a_majority(patch)


def founds_with_a_majority(patch: pytest.MonkeyPatch) -> None:
    def decide(core: Core) -> None:
        attempt = core.attempt
        if attempt is not None:
            voters = attempt.initial_config.voters
            if len(core.accepts & set(voters)) > len(voters) // 2:
                core.accepts |= set(voters)
        before(core)

    before = genesis.decide
    patch.setattr(genesis, "decide", decide)


@mutant(Property.DURABLE_ACCEPT, scenario=GENESIS)
def giving_up_is_answered_but_not_recorded(patch: pytest.MonkeyPatch) -> None:
    def on_propose(core: Core, sender: Replica, message: BootstrapRequest) -> None:
        if message.cancel and core.pristine:
            core.send(
                sender, BootstrapReply(message.proposal.cluster_id, BootstrapVerdict.REJECTED)
            )
        else:
            before(core, sender, message)

    before = genesis.on_propose
    patch.setattr(genesis, "on_propose", on_propose)
    patch.setitem(step._HANDLERS, BootstrapRequest, on_propose)


@mutant(Property.SAFE_INCARNATION_END, scenario=GENESIS)
def an_accepted_attempt_is_given_up_by_a_timer(patch: pytest.MonkeyPatch) -> None:
    def push(core: Core) -> None:
        if core.now >= core.attempt_since + core.parameters.bootstrap_timeout:
            incarnations.end_incarnation(core)
        else:
            before(core)

    before = genesis._push
    patch.setattr(genesis, "_push", push)


@mutant(Property.SAFE_INCARNATION_END, scenario=GENESIS)
def an_attempt_is_left_before_its_dissolve_commits(patch: pytest.MonkeyPatch) -> None:
    def apply_dissolve(core: Core) -> None:
        if core.fenced and core.cluster_id:
            incarnations.end_incarnation(core, b"")

    patch.setattr(histories, "apply_dissolve", apply_dissolve)


def _wiped_keeps_id(patch: pytest.MonkeyPatch) -> None:
    def wipe(faults: Faults) -> None:
        node: SimNode | None = faults._any()
        if node is not None:
            faults.simulation.crash(node, write_lands=False)
            node.store = PlainStore(node.store.hard_state.store)
            faults._while(0.05, 0.5, lambda: faults.simulation.start(node))

    patch.setattr(Faults, "_wipe", wipe)


@mutant(
    Property.ONE_CLUSTER,
    Property.ONE_VOTE,
    Property.INCARNATION_INCREASES,
    Property.SAFE_INCARNATION_END,  # what it says in its next life is taken for a proof
    scenario=GENESIS,
)
def a_wiped_store_keeps_its_id_in_genesis(patch: pytest.MonkeyPatch) -> None:
    _wiped_keeps_id(patch)


@mutant(
    Property.ONE_VOTE,
    Property.ELECTION_SAFETY,
    Property.LEADER_COMPLETENESS,
    Property.DISJOINT_CLUSTERS,
    scenario=replace(CHURN, faults={"wipe": 3, "isolate leader": 3, "crash leader": 2}),
    ignoring=(Property.ONE_CLUSTER, Property.SAFE_INCARNATION_END, Property.INCARNATION_INCREASES),
)
def a_wiped_store_keeps_its_id_in_raft(patch: pytest.MonkeyPatch) -> None:
    _wiped_keeps_id(patch)


# -- dissolving -------------------------------------------------------------------------------------


@mutant(Property.ABANDONED_IS_EMPTY, Property.ABANDON_IS_FINAL, scenario=MEETING_UNDER_LOAD)
def a_command_is_appended_after_dissolve(patch: pytest.MonkeyPatch) -> None:
    def submit(core: Core, item: Submit) -> None:
        if core.is_leader and core.fenced:
            first = core.append(EntryKind.COMMAND, list(item.payloads))
            core.answer(Accepted(item.token, first, core.term, len(item.payloads)))
        else:
            before(core, item)

    before = step._submit
    patch.setattr(step, "_submit", submit)


@mutant(Property.ABANDONED_IS_EMPTY, scenario=MEETING_UNDER_LOAD)
def dissolve_over_an_uncommitted_command(patch: pytest.MonkeyPatch) -> None:
    def must_yield(core: Core, info: ClusterInfo) -> bool:
        if core.fenced or core.client_class is CommandStatus.COMMITTED:
            return False
        return info.commands is CommandStatus.COMMITTED or info.cluster_id < core.cluster_id

    patch.setattr(histories, "must_yield", must_yield)


@mutant(Property.NO_ABANDON_CYCLE, scenario=MEETING)
def dissolve_in_any_direction(patch: pytest.MonkeyPatch) -> None:
    def must_yield(core: Core, info: ClusterInfo) -> bool:
        return not core.fenced and core.client_class is CommandStatus.NONE

    patch.setattr(histories, "must_yield", must_yield)


@mutant(Property.ONE_CLUSTER, scenario=MEETING)
def an_erased_store_keeps_its_life(patch: pytest.MonkeyPatch) -> None:
    def erase(core: Core, reborn: Replica) -> None:
        del reborn
        before(core, core.me)

    before = incarnations._erase
    patch.setattr(incarnations, "_erase", erase)


# -- durable and volatile groups --------------------------------------------------------------------

MIXED = replace(CHURN, nodes=(*THREE, NodePlan(volatile=True), NodePlan(volatile=True)))


@mutant(Property.DURABLE_VOTERS, scenario=MIXED)
def a_volatile_learner_is_promoted_in_a_durable_group(patch: pytest.MonkeyPatch) -> None:
    def may_vote(*_: object) -> bool:
        return True

    patch.setattr(durability, "may_vote", may_vote)


@mutant(Property.DURABLE_VOTERS, scenario=MIXED)
def replicas_of_both_kinds_bootstrap_together(patch: pytest.MonkeyPatch) -> None:
    def initial_voters(_: Core, candidates: list[Member]) -> list[Member]:
        return candidates

    patch.setattr(durability, "initial_voters", initial_voters)
