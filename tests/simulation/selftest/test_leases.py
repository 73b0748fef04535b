"""Scenarios with read leases: the correct code passes them, and members really read under a lease."""

import json
import shlex
from dataclasses import replace
from itertools import count

import pytest

from tests.simulation import Scenario, run_seed
from tests.simulation.cli import main
from tests.simulation.runner import replay_command, scenario_for_seed


@pytest.mark.slow
@pytest.mark.parametrize("read_lease", [0.0, 0.6])
def test_reads_count_as_leased_only_while_leases_are_on(read_lease: float) -> None:
    calm = Scenario(faults={}, clients=1, seconds=6.0, min_commands=0, min_faults=0)
    result = run_seed(0, replace(calm, leases=True, read_lease=read_lease))
    assert not result.violation
    for role in "leader", "follower":
        assert bool(result.counts[f"leased reads: {role}"]) == bool(read_lease)
        assert bool(result.counts[f"leases checked: {role}"]) == bool(read_lease)


@pytest.mark.slow
def test_replay_command_repeats_a_run_with_leases(capsys: pytest.CaptureFixture[str]) -> None:
    seed = next(each for each in count() if not scenario_for_seed(each).leases)
    drawn = scenario_for_seed(seed, leases=True)
    faults = {name: drawn.faults[name] for name in ("change read lease", "suspend")}
    scenario = replace(drawn, faults=faults, seconds=4.0, min_commands=0, min_faults=0)
    options = shlex.split(replay_command(seed, scenario))[-1].removeprefix("ARGS=")
    assert main([*shlex.split(options), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["hash"] == f"{run_seed(seed, scenario).hash:08x}"
