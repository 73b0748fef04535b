"""Scenarios with floods: the correct code passes them, and they really overload the group."""

from dataclasses import replace
from itertools import count

import pytest

from tests.simulation import Scenario, run_seed
from tests.simulation.cli import main
from tests.simulation.runner import MIN_FLOOD_COVERAGE, replay_command, scenario_for_seed

_CALM = Scenario(floods=True, faults={}, clients=1, seconds=20.0, min_commands=0, min_faults=0)


@pytest.mark.slow
def test_floods_without_faults_reach_every_rule_of_overload() -> None:
    # The rarest rule occurs in one seed of five, and any change to the library can move it to another.
    missing = set(MIN_FLOOD_COVERAGE)
    for seed in range(40):
        result = run_seed(seed, _CALM)
        assert not result.violation
        if not (missing := {name for name in missing if not result.counts[name]}):
            break
    assert not missing


def test_floods_change_nothing_else_that_a_seed_draws() -> None:
    seed = next(each for each in count() if not scenario_for_seed(each).floods)
    forced = scenario_for_seed(seed, zones=True, floods=True)
    assert replace(forced, floods=False) == scenario_for_seed(seed, zones=True)
    assert replay_command(seed, forced).endswith(f'"--seed {seed} --floods --zones --trace"')


@pytest.mark.parametrize("other", ["--coordination", "--quorum-loss"])
def test_floods_are_refused_in_scenarios_that_have_none(
    other: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["--floods", other]) == 2
    assert "--floods cannot be combined" in capsys.readouterr().err
