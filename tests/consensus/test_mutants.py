"""Each property that the simulator checks catches the bugs that it is meant for."""

from __future__ import annotations

import pytest

from tests.consensus.mutants import MUTANTS, Mutant
from tests.consensus.simulation import Property, Simulation, Violation


def first_violation(mutant: Mutant) -> tuple[int, Violation] | None:
    """Return the first seed that exposes the mutant, with its violation."""
    for seed in range(mutant.seeds):
        try:
            Simulation(seed, mutant.scenario, ignored=mutant.ignoring).storm()
        except Violation as violation:
            return seed, violation
    return None


@pytest.mark.slow_variants
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_simulator_catches_mutant(mutant: Mutant) -> None:
    with pytest.MonkeyPatch.context() as patch:
        mutant.plant(patch)
        exposed = first_violation(mutant)
    assert exposed is not None, f"{mutant.seeds} seeds did not expose the mutant: {mutant.name}"
    seed, violation = exposed
    assert violation.property in mutant.finds, str(violation)
    # The correct core must survive the same seed.
    Simulation(seed, mutant.scenario).storm()


#: Properties whose mutants are elsewhere: in `test_simulation`, which runs clusters until they
#: converge, and in ``tests/testing/simulation``, which adds state machines and clients.
ELSEWHERE = {
    Property.LIVENESS,
    Property.LINEARIZABLE,
    Property.WEAK_READ,
    Property.MACHINES_EQUAL,
    Property.STOPS_ON_QUORUM_LOSS,
    Property.SESSION_RESULT_KEPT,
    Property.CONFIRMED_CHANGE,
}


def test_every_property_has_a_mutant() -> None:
    covered = {each for mutant in MUTANTS for each in mutant.finds} | ELSEWHERE
    assert covered == set(Property)
