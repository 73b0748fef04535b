"""The simulator detects each planted bug within the documented number of seeds."""

from __future__ import annotations

from dataclasses import replace

import pytest

from mosaik.errors import MosaikError
from mosaik.testing.simulation import Property, Scenario, Simulation, Violation
from mosaik.testing.simulation.runner import scenario_for_seed
from tests.testing.simulation.bugs import BUGS, MIN_COMMANDS, Bug
from tests.testing.simulation.test_seeds import PARTS, SEEDS


def scenario(bug: Bug, seed: int) -> Scenario:
    drawn = replace(
        scenario_for_seed(seed, quorum_loss=bug.quorum_loss), corrupt_tails=bug.corrupt_tails
    )
    if not bug.snapshots:
        drawn = replace(drawn, snapshot_entries=0)
    if not bug.faults and bug.clients is None:
        return drawn  # exactly what `mosaik simulate` runs
    return replace(
        drawn,
        faults={**drawn.faults, **bug.faults},
        clients=bug.clients or drawn.clients,
        min_commands=MIN_COMMANDS,
    )


def first_detecting_seed(bug: Bug) -> int | None:
    """Return the first seed that violates an expected property. Other violations do not count."""
    for seed in range(bug.seeds):
        try:
            Simulation(seed, scenario(bug, seed), ignored=bug.ignored).run()
        except Violation as violation:
            if violation.property in bug.detected_by:
                return seed
        except MosaikError:
            continue  # the bug fed invalid data to a replica before any check saw it
    return None


@pytest.mark.slow
@pytest.mark.timeout(180)
@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_planted_bug_is_detected(bug: Bug) -> None:
    with pytest.MonkeyPatch.context() as patch:
        bug.plant(patch)
        seed = first_detecting_seed(bug)
    assert seed is not None, f"not detected in {bug.seeds} seeds: {bug.name}"

    # The correct code must pass the same run. `test_seeds` already covers the unmodified scenarios.
    if scenario(bug, seed) != scenario_for_seed(seed) or seed >= PARTS * SEEDS:
        Simulation(seed, scenario(bug, seed)).run()


def test_registry_has_enough_bugs_with_unique_names() -> None:
    assert len(BUGS) >= 15
    assert len({bug.name for bug in BUGS}) == len(BUGS)


def test_every_end_to_end_property_detects_some_bug() -> None:
    """The mutants in `tests/consensus` cover the other properties."""
    needed = {
        Property.ACKNOWLEDGED,
        Property.LINEARIZABLE,
        Property.WEAK_READ,
        Property.MACHINES_EQUAL,
        Property.STOPS_ON_QUORUM_LOSS,
        Property.LIVENESS,
        Property.STORE_CONTRACT,
    }
    assert needed <= {which for bug in BUGS for which in bug.detected_by}
