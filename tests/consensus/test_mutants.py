"""The consensus simulator detects every mutant, and every property detects some mutant."""

import pytest

from tests.consensus.mutants import MUTANTS, Mutant
from tests.simulation.core import Property, Simulation, Violation


def run(mutant: Mutant, simulation: Simulation) -> None:
    """Run the faults, and the recovery only if it is needed to detect the mutant."""
    if Property.LIVENESS in mutant.finds:
        simulation.run()
    else:
        simulation.run_fault_phase()


def first_violation(mutant: Mutant) -> tuple[int, Violation] | None:
    """Return the first seed that violates a property, with the violation."""
    for seed in range(mutant.first_seed, mutant.first_seed + mutant.seeds):
        try:
            run(mutant, Simulation(seed, mutant.scenario, ignored=mutant.ignoring))
        except Violation as violation:
            return seed, violation
    return None


@pytest.mark.slow_variants
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_mutant_is_detected(mutant: Mutant) -> None:
    with pytest.MonkeyPatch.context() as patch:
        mutant.plant(patch)
        exposed = first_violation(mutant)
    assert exposed is not None, f"not detected in {mutant.seeds} seeds: {mutant.name}"
    seed, violation = exposed
    assert violation.property in mutant.finds, str(violation)
    # The correct core must pass the same seed.
    run(mutant, Simulation(seed, mutant.scenario))


#: These need discovery, state machines, snapshot files and clients (`tests/simulation/selftest`).
ELSEWHERE = {
    Property.LINEARIZABLE,
    Property.WEAK_READ,
    Property.ONE_LIST_ONE_CLUSTER,
    Property.MACHINES_EQUAL,
    Property.STOPS_ON_QUORUM_LOSS,
    Property.SESSION_RESULT_KEPT,
    Property.CONFIRMED_CHANGE,
    Property.DURABLE_SNAPSHOT,
    Property.ALL_MEMBERS_UPGRADED,
    Property.VERSION_IN_FORCE,
    Property.RECORDED_DEFAULT,
    Property.FITTING_CODE_RUNS,
    Property.COUNTER,
    Property.MONOTONIC_READS,
    Property.LOADED_READ,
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
    Property.LOG_DECIDES_KEYS,
    Property.PURGED_STAYS_ERASED,
}


def test_every_property_detects_some_mutant() -> None:
    covered = {each for mutant in MUTANTS for each in mutant.finds} | ELSEWHERE
    assert covered == set(Property)
