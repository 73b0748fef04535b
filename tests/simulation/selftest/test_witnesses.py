"""Scenarios with witnesses: the correct code passes them, and the workers' evidence is really used."""

from itertools import count

import pytest

from tests.simulation import Scenario, run_seed
from tests.simulation.runner import replay_command, scenario_for_seed
from tests.simulation.scenario import without_witnesses


@pytest.mark.slow
@pytest.mark.parametrize(("voters", "is_witnessed"), [(3, True), (5, False)])
def test_reads_are_witnessed_only_among_three_voters(voters: int, is_witnessed: bool) -> None:
    calm = Scenario(
        nodes=voters,
        witnesses=True,
        faults={},
        clients=1,
        seconds=8.0,
        min_commands=0,
        min_faults=0,
    )
    result = run_seed(0, calm)
    assert not result.violation
    assert result.counts["reads of workers"]
    assert bool(result.counts["witnessed reads"]) == is_witnessed


def test_witnesses_change_nothing_else_that_a_seed_draws() -> None:
    seed = next(each for each in count() if not scenario_for_seed(each, zones=True).witnesses)
    forced = scenario_for_seed(seed, zones=True, witnesses=True)
    assert without_witnesses(forced) == scenario_for_seed(seed, zones=True)
    assert "--witnesses" in replay_command(seed, forced)
