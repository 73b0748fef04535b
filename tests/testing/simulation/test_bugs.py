"""Each bug that is planted in a whole group is found, within the number of seeds that the docs state."""

from __future__ import annotations

from dataclasses import replace

import pytest

from mosaik.errors import MosaikError
from mosaik.testing.simulation import Property, Scenario, Simulation, Violation
from mosaik.testing.simulation.runner import scenario_for_seed
from tests.testing.simulation.bugs import BUGS, COMMANDS, Bug
from tests.testing.simulation.test_seeds import PARTS, SEEDS


def scenario(bug: Bug, seed: int) -> Scenario:
    drawn = replace(
        scenario_for_seed(seed, quorum_loss=bug.quorum_loss), corrupt_tails=bug.corrupt_tails
    )
    if not bug.faults and bug.clients is None:
        return drawn  # the very run of `mosaik simulate`
    return replace(
        drawn,
        faults={**drawn.faults, **bug.faults},
        clients=bug.clients or drawn.clients,
        min_commands=COMMANDS,
    )


def hunt(bug: Bug) -> int | None:
    """The first seed that shows the bug for what it is, not only by some late consequence."""
    for seed in range(bug.seeds):
        try:
            Simulation(seed, scenario(bug, seed), ignored=bug.ignoring).run()
        except Violation as violation:
            if violation.property in bug.finds:
                return seed
        except MosaikError:
            # The bug fed garbage to a replica, which no rule was asked about.
            continue
    return None


@pytest.mark.slow
@pytest.mark.timeout(180)
@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_a_planted_bug_is_found(bug: Bug) -> None:
    with pytest.MonkeyPatch.context() as patch:
        bug.plant(patch)
        seed = hunt(bug)
    assert seed is not None, f"{bug.seeds} seeds did not show that {bug.name}"
    # The correct group survives the very same faults. What the seed itself draws, `test_seeds` runs.
    if scenario(bug, seed) != scenario_for_seed(seed) or seed >= PARTS * SEEDS:
        Simulation(seed, scenario(bug, seed)).run()


def test_there_are_enough_of_them() -> None:
    assert len(BUGS) >= 15
    assert len({bug.name for bug in BUGS}) == len(BUGS)


def test_the_rules_about_callers_are_each_seen_to_catch_something() -> None:
    """The others are, in the simulator of the core alone."""
    needed = {
        Property.ACKNOWLEDGED,
        Property.LINEARIZABLE,
        Property.WEAK_READ,
        Property.MACHINES_EQUAL,
        Property.STOPS_ON_QUORUM_LOSS,
        Property.LIVENESS,
        Property.STORE_CONTRACT,
    }
    assert needed <= {which for bug in BUGS for which in bug.finds}
