"""Mutants of bootstrap, merging and durability."""

from dataclasses import replace

import pytest

from mosaik.consensus import step
from mosaik.consensus.effects import Accepted
from mosaik.consensus.inputs import Submit
from mosaik.consensus.membership import bootstrap, durability, incarnation, merge, reconfigure
from mosaik.consensus.messages import (
    BootstrapReply,
    BootstrapRequest,
    BootstrapVerdict,
    ClusterInfo,
    CommandStatus,
)
from mosaik.consensus.raft import leader
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.quorum import has_majority
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.membership import BootstrapProposal, Member, Replica
from tests.consensus.mutants.mutant import mutant, nothing
from tests.consensus.mutants.scenarios import (
    BOOTSTRAP,
    CHURN,
    GROWTH,
    MERGE,
    MERGE_UNDER_LOAD,
    OVERLAP,
    THREE,
)
from tests.planting import returns
from tests.simulation.checks.store import PlainStore
from tests.simulation.core import NodePlan, Property
from tests.simulation.core.faults import Faults
from tests.simulation.core.node import SimNode

__all__: list[str] = []


# -- bootstrap -------------------------------------------------------------------------------------


@mutant(Property.DURABLE_ACCEPT, Property.DURABLE_TERM, scenario=BOOTSTRAP)
def acceptance_is_not_persisted(patch: pytest.MonkeyPatch) -> None:
    def accept(core: Core, proposal: BootstrapProposal) -> None:
        patch.setattr(Core, "mark_dirty", nothing)
        accepted(core, proposal)
        patch.setattr(Core, "mark_dirty", mark)

    accepted, mark = bootstrap.accept, Core.mark_dirty
    patch.setattr(bootstrap, "accept", accept)


def _accepts_second_proposal(patch: pytest.MonkeyPatch) -> None:
    def on_bootstrap_request(core: Core, sender: Replica, message: BootstrapRequest) -> None:
        proposal = message.proposal
        undecided = core.bootstrap_proposal is not None and core.log.last_index == 1
        named = core.me in proposal.initial_config.voters
        if undecided and named and core.cluster_id != proposal.cluster_id:
            bootstrap.accept(core, proposal)
            core.send(sender, BootstrapReply(proposal.cluster_id, BootstrapVerdict.ACCEPTED))
        else:
            before(core, sender, message)

    before = bootstrap.on_bootstrap_request
    patch.setattr(bootstrap, "on_bootstrap_request", on_bootstrap_request)
    patch.setitem(step._HANDLERS, BootstrapRequest, on_bootstrap_request)


@mutant(Property.ONE_CLUSTER, scenario=OVERLAP)
def a_store_accepts_two_proposals(patch: pytest.MonkeyPatch) -> None:
    _accepts_second_proposal(patch)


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
def a_store_bootstraps_two_clusters(patch: pytest.MonkeyPatch) -> None:
    _accepts_second_proposal(patch)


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
def a_bootstrapped_proposal_is_rejected(patch: pytest.MonkeyPatch) -> None:
    _accepts_second_proposal(patch)


@mutant(Property.UNANIMOUS_BOOTSTRAP, scenario=BOOTSTRAP)
def bootstrap_needs_only_a_majority(patch: pytest.MonkeyPatch) -> None:
    bootstraps_with_a_majority(patch)


@mutant(
    Property.DISJOINT_CLUSTERS,
    scenario=BOOTSTRAP,
    ignoring=(
        Property.UNANIMOUS_BOOTSTRAP,
        Property.DEAD_PROPOSAL,
        Property.NO_BUG_REPORTED,
        Property.SAFE_INCARNATION_END,
    ),
)
def majority_acceptance_bootstraps_two_clusters(patch: pytest.MonkeyPatch) -> None:
    bootstraps_with_a_majority(patch)


@mutant(
    Property.DEAD_PROPOSAL,
    scenario=OVERLAP,
    ignoring=(
        Property.UNANIMOUS_BOOTSTRAP,
        Property.NO_BUG_REPORTED,
        Property.SAFE_INCARNATION_END,
        Property.DISJOINT_CLUSTERS,
    ),
)
def majority_acceptance_bootstraps_a_rejected_proposal(patch: pytest.MonkeyPatch) -> None:
    bootstraps_with_a_majority(patch)


def bootstraps_with_a_majority(patch: pytest.MonkeyPatch) -> None:
    def has_majority_accepted(core: Core, proposal: BootstrapProposal) -> bool:
        return has_majority(proposal.initial_config.voters, core.bootstrap.acceptors)

    patch.setattr(bootstrap, "_have_all_accepted", has_majority_accepted)


@mutant(Property.DURABLE_ACCEPT, scenario=BOOTSTRAP)
def cancellation_is_not_persisted(patch: pytest.MonkeyPatch) -> None:
    def on_bootstrap_request(core: Core, sender: Replica, message: BootstrapRequest) -> None:
        if message.cancel and core.is_uninitialized:
            core.send(
                sender, BootstrapReply(message.proposal.cluster_id, BootstrapVerdict.REJECTED)
            )
        else:
            before(core, sender, message)

    before = bootstrap.on_bootstrap_request
    patch.setattr(bootstrap, "on_bootstrap_request", on_bootstrap_request)
    patch.setitem(step._HANDLERS, BootstrapRequest, on_bootstrap_request)


@mutant(Property.SAFE_INCARNATION_END, scenario=BOOTSTRAP)
def an_accepted_proposal_is_left_on_a_timeout(patch: pytest.MonkeyPatch) -> None:
    def drive(core: Core) -> None:
        if core.now >= core.bootstrap.accepted_at + core.parameters.bootstrap_timeout:
            incarnation.end_incarnation(core)
        else:
            before(core)

    before = bootstrap._drive
    patch.setattr(bootstrap, "_drive", drive)


@mutant(Property.SAFE_INCARNATION_END, scenario=BOOTSTRAP)
def a_proposal_is_left_before_abandon_commits(patch: pytest.MonkeyPatch) -> None:
    def apply_abandon(core: Core) -> None:
        if core.is_abandoning and core.cluster_id:
            incarnation.end_incarnation(core, b"")

    patch.setattr(merge, "apply_abandon", apply_abandon)


def _wiped_keeps_id(patch: pytest.MonkeyPatch) -> None:
    def wipe(faults: Faults) -> None:
        node: SimNode | None = faults._random_node()
        if node is not None:
            faults.simulation.crash(node, persist_write=False)
            node.store = PlainStore(node.store.hard_state.store)
            faults._later(0.05, 0.5, lambda: faults.simulation.start(node))

    patch.setattr(Faults, "_wipe", wipe)


@mutant(
    Property.ONE_CLUSTER,
    Property.ONE_VOTE,
    Property.INCARNATION_INCREASES,
    Property.SAFE_INCARNATION_END,  # Its next incarnation's rejection is taken as a proof.
    scenario=BOOTSTRAP,
)
def a_wiped_store_keeps_its_id_during_bootstrap(patch: pytest.MonkeyPatch) -> None:
    _wiped_keeps_id(patch)


@mutant(
    Property.ONE_VOTE,
    Property.ELECTION_SAFETY,
    Property.LEADER_COMPLETENESS,
    Property.DISJOINT_CLUSTERS,
    scenario=replace(CHURN, faults={"disk wipe": 3, "isolate leader": 3, "crash leader": 2}),
    ignoring=(Property.ONE_CLUSTER, Property.SAFE_INCARNATION_END, Property.INCARNATION_INCREASES),
)
def a_wiped_store_keeps_its_id_in_raft(patch: pytest.MonkeyPatch) -> None:
    _wiped_keeps_id(patch)


# -- merging ---------------------------------------------------------------------------------------


@mutant(Property.ABANDONED_IS_EMPTY, Property.ABANDON_IS_FINAL, scenario=MERGE_UNDER_LOAD)
def a_command_is_appended_after_abandon(patch: pytest.MonkeyPatch) -> None:
    def submit(core: Core, item: Submit) -> None:
        if core.is_leader and core.is_abandoning:
            first = core.append(EntryKind.COMMAND, list(item.payloads))
            core.respond(Accepted(item.token, first, core.term, len(item.payloads)))
        else:
            before(core, item)

    before = leader.on_submit
    patch.setattr(leader, "on_submit", submit)


@mutant(Property.ABANDONED_IS_EMPTY, scenario=MERGE_UNDER_LOAD)
def a_cluster_with_an_uncommitted_command_is_abandoned(patch: pytest.MonkeyPatch) -> None:
    def should_abandon(core: Core, info: ClusterInfo) -> bool:
        if core.is_abandoning or core.command_status is CommandStatus.COMMITTED:
            return False
        return info.commands is CommandStatus.COMMITTED or info.cluster_id < core.cluster_id

    patch.setattr(merge, "should_abandon", should_abandon)


@mutant(Property.NO_ABANDON_CYCLE, scenario=MERGE)
def both_clusters_are_abandoned(patch: pytest.MonkeyPatch) -> None:
    def should_abandon(core: Core, info: ClusterInfo) -> bool:
        return not core.is_abandoning and core.command_status is CommandStatus.NONE

    patch.setattr(merge, "should_abandon", should_abandon)


@mutant(Property.ONE_CLUSTER, scenario=MERGE)
def an_erased_store_keeps_its_incarnation(patch: pytest.MonkeyPatch) -> None:
    def reset(core: Core, _: Replica) -> None:
        before(core, core.me)

    before = Core.reset
    patch.setattr(Core, "reset", reset)


# -- durable and volatile groups --------------------------------------------------------------------

MIXED = replace(CHURN, nodes=(*THREE, NodePlan(volatile=True), NodePlan(volatile=True)))


@mutant(Property.DURABLE_VOTERS, scenario=MIXED)
def a_volatile_learner_is_promoted_in_a_durable_group(patch: pytest.MonkeyPatch) -> None:
    def can_vote(*_: object) -> bool:
        return True

    patch.setattr(durability, "can_vote", can_vote)


@mutant(Property.DURABLE_VOTERS, scenario=MIXED)
def replicas_of_both_kinds_bootstrap_together(patch: pytest.MonkeyPatch) -> None:
    def initial_voters(_: Core, candidates: list[Member]) -> list[Member]:
        return candidates

    patch.setattr(durability, "initial_voters", initial_voters)


@mutant(Property.SAFE_REMOVAL, scenario=GROWTH, first_seed=7)
def a_voter_is_removed_without_a_quorum_of_the_others(patch: pytest.MonkeyPatch) -> None:
    returns(reconfigure.has_quorum_without, True).plant(patch)


@mutant(Property.LIVENESS, scenario=GROWTH)
def no_learner_is_promoted_while_there_is_room(patch: pytest.MonkeyPatch) -> None:
    returns(reconfigure.next_voter, None).plant(patch)
