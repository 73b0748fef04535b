"""Mutants of configuration changes, reads and the order of control entries."""

import pytest

from mosaik.consensus.effects import ReadReady
from mosaik.consensus.membership import reconfigure
from mosaik.consensus.messages import ReadIndexReply
from mosaik.consensus.raft import leader, read_index
from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import Replica, Role
from tests.consensus.editing import edits
from tests.consensus.mutants.mutant import mutant
from tests.consensus.mutants.scenarios import (
    EARLY,
    GROWTH,
    MERGE,
    READS,
)
from tests.simulation.core import Property

__all__ = ["changes_before_commit_in_term"]


# -- changes ----------------------------------------------------------------------------------------


def changes_before_commit_in_term(patch: pytest.MonkeyPatch) -> None:
    def can_change(core: Core) -> bool:
        return (
            core.is_leader
            and core.is_bootstrap_committed
            and core.summary.config_index <= core.commit_index
        )

    patch.setattr(reconfigure, "can_change", can_change)


@mutant(Property.ONE_CHANGE, scenario=GROWTH)
def a_change_precedes_the_first_commit_of_the_term(patch: pytest.MonkeyPatch) -> None:
    changes_before_commit_in_term(patch)


@mutant(Property.ONE_CHANGE, scenario=GROWTH)
def a_change_before_the_last_one_is_committed(patch: pytest.MonkeyPatch) -> None:
    def can_change(core: Core) -> bool:
        return core.is_leader and core.is_bootstrap_committed and leader.has_committed_in_term(core)

    patch.setattr(reconfigure, "can_change", can_change)


@mutant(Property.LATEST_CONFIGURATION, scenario=GROWTH)
def a_truncated_configuration_stays_in_force(patch: pytest.MonkeyPatch) -> None:
    edits(Core.truncate, "self._read_configuration()", "pass").plant(patch)


@mutant(Property.ONE_CHANGE, scenario=GROWTH)
def two_voters_are_removed_at_once(patch: pytest.MonkeyPatch) -> None:
    def remove(core: Core, replica: Replica, barrier: int = 0) -> bool:
        if not reconfigure.has_quorum_without(core, replica, barrier):
            return False
        others = [
            m.replica
            for m in core.configuration.members
            if m.role is Role.VOTER and m.replica not in (replica, core.me)
        ]
        smaller = core.configuration.without(replica)
        reconfigure.propose(core, smaller.without(others[0]) if others else smaller)
        return True

    patch.setattr(reconfigure, "_remove", remove)


# -- reads ------------------------------------------------------------------------------------------


def _reads_at_once(core: Core) -> None:
    waiting, core.reads.queued = core.reads.queued, []
    for token, origin, _ in waiting:
        if origin is None:
            core.respond(ReadReady(token, core.commit_index))
        else:
            core.send(origin, ReadIndexReply(token, core.commit_index))


@mutant(Property.READ_LINEARIZABLE, scenario=READS)
def a_read_is_answered_without_confirmation(patch: pytest.MonkeyPatch) -> None:
    def start(core: Core) -> None:
        if leader.has_committed_in_term(core):
            _reads_at_once(core)

    patch.setattr(read_index, "start_queued", start)


@mutant(Property.READ_LINEARIZABLE, ignoring=(Property.BOOTSTRAP_FIRST,))
def a_read_index_before_the_first_commit_of_the_term(patch: pytest.MonkeyPatch) -> None:
    """A quorum confirms the read, but the new leader's commit index may be outdated."""

    def has_committed_in_term(core: Core) -> bool:
        return core.is_leader and core.is_bootstrapped

    def is_bootstrap_committed(core: Core) -> bool:
        return core.is_bootstrapped

    patch.setattr(leader, "has_committed_in_term", has_committed_in_term)
    patch.setattr(Core, "is_bootstrap_committed", property(is_bootstrap_committed))


# -- control entries -------------------------------------------------------------------------------


@mutant(Property.BOOTSTRAP_FIRST, scenario=EARLY)
def commands_are_accepted_before_bootstrap_commits(patch: pytest.MonkeyPatch) -> None:
    def is_bootstrap_committed(core: Core) -> bool:
        return core.is_bootstrapped

    patch.setattr(Core, "is_bootstrap_committed", property(is_bootstrap_committed))


@mutant(Property.ABANDON_IS_FINAL, Property.ABANDONED_IS_EMPTY, scenario=MERGE)
def a_cluster_keeps_changing_after_abandon(patch: pytest.MonkeyPatch) -> None:
    def is_abandoning(core: Core) -> bool:
        del core
        return False

    patch.setattr(Core, "is_abandoning", property(is_abandoning))
