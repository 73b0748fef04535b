"""The recovery phase detects a group that does not recover."""

from contextlib import nullcontext
from dataclasses import replace
from unittest.mock import Mock

import pytest

from mosaik.consensus.raft import election
from mosaik.consensus.state.core import Core
from mosaik.errors import ClusterLost, GroupTerminated, MosaikError
from mosaik.groups import Group
from mosaik.replica.bonds.bond import Bonds
from tests.simulation import Property, liveness, run_seed
from tests.simulation.runner import scenario_for_seed
from tests.simulation.world.node import SimNode
from tests.simulation.world.scheduler import Scheduler


@pytest.mark.slow
def test_recovery_fails_if_nodes_are_not_bonded() -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Group, "bonds", Mock(return_value=Bonds()))
        scenario = replace(scenario_for_seed(5), seconds=10.0)
        assert "is not bonded with" in run_seed(5, scenario).violation


@pytest.mark.parametrize("error", [GroupTerminated, ClusterLost])
def test_probe_is_retried_if_node_rejects_it(error: type[MosaikError]) -> None:
    """The node may be leaving, or be quarantined and waiting for the operator."""
    scheduler, node, probes = Scheduler(), Mock(), dict[SimNode, int]()
    node.loop.as_running = nullcontext
    node.group.execute.side_effect = error("not now")

    liveness._probe(Mock(scheduler=scheduler, scenario=Mock(machine=False)), node, probes)
    assert probes == {node: 0}
    scheduler.run_until(1.0)
    assert not probes, "the next poll must probe the node again"


@pytest.mark.slow
def test_liveness_is_violated_if_no_node_campaigns() -> None:
    scenario = replace(scenario_for_seed(5), faults={"crash leader": 4.0}, seconds=10.0)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(election, "start_pre_vote", Core.reset_election_timer)
        assert Property.LIVENESS.value in run_seed(5, scenario).violation
    assert not run_seed(5, scenario).violation
