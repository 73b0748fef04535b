"""The simulator detects each planted bug."""

import os

import pytest

from tests.simulation import Property, Scenario, Simulation
from tests.simulation.bugs import BUGS, SimulatedBug
from tests.simulation.bugs.search import (
    detecting_seed,
    record_seed,
    recorded_seeds,
    scenario,
)
from tests.simulation.runner import scenario_for_seed
from tests.simulation.selftest.seed_counts import COORDINATION_SEEDS, MACHINE_SEEDS, PARTS, SEEDS

_passed: list[tuple[int, Scenario]] = []


def require_pass(seed: int, chosen: Scenario) -> None:
    """Run the correct code, but only once for all the bugs that the same run detects."""
    if (seed, chosen) not in _passed:
        Simulation(seed, chosen).run()
        _passed.append((seed, chosen))


@pytest.mark.campaign
@pytest.mark.timeout(900)
@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_planted_bug_is_detected(bug: SimulatedBug) -> None:
    seed = detecting_seed(bug)
    assert seed is not None, f"not detected: {bug.name}"
    if os.environ.get("MOSAIK_RECORD_SEEDS"):
        record_seed(bug, seed)

    # The correct code must pass the same run. Other tests cover the first unmodified scenarios.
    covered = COORDINATION_SEEDS if bug.coordination else PARTS * SEEDS
    if bug.machine:
        covered = MACHINE_SEEDS
    unmodified = scenario_for_seed(seed, coordination=bug.coordination, machine=bug.machine)
    if scenario(bug, seed) != unmodified or seed >= covered:
        require_pass(seed, scenario(bug, seed))


def test_recorded_seeds_belong_to_planted_bugs() -> None:
    assert recorded_seeds().keys() <= {bug.name for bug in BUGS}


def test_registry_has_enough_bugs_with_unique_names() -> None:
    assert len(BUGS) >= 15
    assert len({bug.name for bug in BUGS}) == len(BUGS)


def test_every_end_to_end_property_detects_some_bug() -> None:
    """The mutants in `tests/consensus` cover the other properties."""
    needed = {
        Property.ACKNOWLEDGED,
        Property.LINEARIZABLE,
        Property.WEAK_READ,
        Property.ONE_LIST_ONE_CLUSTER,
        Property.LOADED_READ,
        Property.MACHINES_EQUAL,
        Property.STOPS_ON_QUORUM_LOSS,
        Property.LIVENESS,
        Property.STORE_CONTRACT,
        Property.COUNTER,
        Property.MONOTONIC_READS,
        Property.TOKENS_RISE,
        Property.ONE_HOLDER,
        Property.HOLDER_STOPS_FIRST,
        Property.LEASE_LASTS,
        Property.TTL_NEEDS_LEADER,
        Property.WATCH,
        Property.TIP,
        Property.ADMITTED_RUN,
        Property.COMMITTED_RUNS,
        Property.WHOLE_MIGRATION,
        Property.TASK_RUN,
        Property.TASK_RESULT,
        Property.FITTING_CODE_RUNS,
        Property.RECORDED_DEFAULT,
        Property.LOG_DECIDES_KEYS,
        Property.PURGED_STAYS_ERASED,
    }
    assert needed <= {which for bug in BUGS for which in bug.detected_by}
