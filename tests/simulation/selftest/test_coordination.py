"""Scenarios with real clients: the correct code passes them, and they are deterministic."""

import json
import os
import shlex
import subprocess
import sys
from dataclasses import replace

import pytest

from tests.simulation import Summary, run_seed, run_seeds
from tests.simulation.runner import (
    MIN_COORDINATION_COVERAGE,
    replay_command,
    run_coordination,
    scenario_for_seed,
)
from tests.simulation.scenario import CLIENT_FAULTS
from tests.simulation.selftest.seed_counts import COORDINATION_SEEDS


@pytest.mark.slow
def test_correct_code_passes_seeds_with_coordination() -> None:
    summary = Summary(
        {}, lambda seed: replay_command(seed, scenario_for_seed(seed, coordination=True))
    )
    for result in run_seeds(run_coordination, 0, COORDINATION_SEEDS, workers=1):
        summary.add(result)
    assert summary.passed, "\n".join(summary.lines())
    expected = [*MIN_COORDINATION_COVERAGE, *(f"fault: {name}" for name in CLIENT_FAULTS)]
    assert [name for name in expected if not summary.counts[name]] == []


@pytest.mark.slow
def test_replay_command_repeats_a_run_with_coordination_in_another_process() -> None:
    drawn = scenario_for_seed(1, coordination=True)
    faults = {name: drawn.faults[name] for name in ("crash leader", *CLIENT_FAULTS)}
    scenario = replace(drawn, faults=faults, seconds=6.0, min_commands=0, min_faults=0)
    options = shlex.split(replay_command(1, scenario))[-1].removeprefix("ARGS=")
    replayed = subprocess.run(
        [sys.executable, "-m", "tests.simulation", *shlex.split(options), "--json"],
        env={**os.environ, "PYTHONHASHSEED": "random"},
        capture_output=True,
        check=True,
    )
    result = run_seed(1, scenario)
    assert result.counts["events watched"]
    assert json.loads(replayed.stdout)["hash"] == f"{result.hash:08x}"
