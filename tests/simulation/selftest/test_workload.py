"""The clients produce a well-formed history that could reveal bugs."""

from dataclasses import replace

import pytest

from mosaik.testing.linearizability import Vacuous
from tests.simulation import Scenario, Simulation, liveness
from tests.simulation.runner import scenario_for_seed
from tests.simulation.selftest.vacuity import LeaderTrackingSimulation, busier, workload_operations
from tests.simulation.workload.clients import ONE_SHOT_CLIENT


@pytest.mark.slow
def test_client_has_one_operation_in_flight() -> None:
    scenario = replace(scenario_for_seed(3), faults={"isolate leader": 3.0}, split_bootstrap=False)
    simulation = Simulation(3, scenario).run()
    last: dict[object, float] = {}
    one_shots = 0
    for each in simulation.clients.history.operations():
        if each.client not in range(ONE_SHOT_CLIENT, scenario.clients):
            continue  # batches, session clients and the final reads
        one_shots += each.client == ONE_SHOT_CLIENT
        if each.client != ONE_SHOT_CLIENT and each.client in last:
            assert last[each.client] <= each.call
        last[each.client] = each.call if each.ended is None else each.ended
    # The fault sends at most two commands each time, and neither has a follow-up.
    assert 0 < one_shots <= 2 * simulation.ledger.counts["fault: isolate leader"]


@pytest.mark.slow
def test_history_without_leader_change_is_vacuous(monkeypatch: pytest.MonkeyPatch) -> None:
    # Two voters tolerate no failure, so only scattered corruption could depose the leader at the end.
    monkeypatch.setattr(liveness, "_SCATTERED_CORRUPTION_RATE", 0.0)
    calm = Scenario(nodes=2, faults={}, min_faults=0, seconds=10.0, min_commands=200, clients=24)
    simulation = LeaderTrackingSimulation(1, calm)
    simulation.run()
    assert not simulation.ledger.counts["elections"]
    with pytest.raises(Vacuous, match="during any of 0 leader changes"):
        simulation.assert_not_vacuous()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_history_of_busy_run_is_not_vacuous(seed: int) -> None:
    simulation = LeaderTrackingSimulation(seed, busier(scenario_for_seed(seed)))
    simulation.run()
    operations = workload_operations(simulation)
    simulation.assert_not_vacuous()
    assert sum(each.ended is None for each in operations) >= 5, "too few unknown outcomes"
