"""The group stays safe and recovers while its settings change under faults."""

from dataclasses import replace

import pytest

from tests.consensus.mutants.scenarios import COMPACTION
from tests.simulation.core import Simulation

FAULTS = {**COMPACTION.faults, "join": 2, "remove member": 1, "change settings": 12}
RETUNING = replace(COMPACTION, faults=FAULTS, fault_every=0.5)


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(3), pytest.param(range(3, 15), marks=pytest.mark.slow)])
def test_members_agree_on_timeouts_after_changes_under_faults(seeds: range) -> None:
    changed = 0
    for seed in seeds:
        simulation = Simulation(seed, RETUNING).run()
        views = [node.core.view for node in simulation.nodes.values() if node.core is not None]
        for leader in (view for view in views if view.is_leader):
            assert leader.configuration.settings is not None
            timeouts = leader.configuration.settings.timeouts
            assert {view.timeouts for view in views if view.leader == leader.leader} == {timeouts}
            changed += timeouts is not None
    assert changed > len(seeds) / 2
