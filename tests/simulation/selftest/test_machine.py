"""Scenarios with a `Machine`: the correct code passes them, and they are deterministic."""

import gc
import json
import shlex
from dataclasses import replace

import pytest

from tests.simulation import Summary, run_seed
from tests.simulation.cli import main
from tests.simulation.runner import MIN_MACHINE_COVERAGE, replay_command, scenario_for_seed
from tests.simulation.selftest.seed_counts import MACHINE_SEEDS


@pytest.mark.slow
def test_correct_code_passes_seeds_with_a_machine() -> None:
    summary = Summary({}, lambda seed: replay_command(seed, scenario_for_seed(seed, machine=True)))
    # So few seeds may miss what happens less than once in each.
    frequent = [name for name, mean in MIN_MACHINE_COVERAGE.items() if mean >= 1]
    # Even a frequent event can be missing from the first seeds, so further ones run until it occurs.
    for seed in range(3 * MACHINE_SEEDS):
        if seed >= MACHINE_SEEDS and all(summary.counts[name] for name in frequent):
            break
        summary.add(run_seed(seed, scenario_for_seed(seed, machine=True)))
    assert summary.passed, "\n".join(summary.lines())
    assert [name for name in frequent if not summary.counts[name]] == []


@pytest.mark.slow
def test_run_with_clients_does_not_depend_on_the_garbage_collector() -> None:
    drawn = scenario_for_seed(1, machine=True)
    scenario = replace(drawn, seconds=6.0, min_commands=0, min_faults=0)
    collected = run_seed(1, scenario)
    gc.disable()
    try:
        assert run_seed(1, scenario).hash == collected.hash
    finally:
        gc.enable()


@pytest.mark.slow
def test_replay_command_repeats_a_run_with_a_machine(capsys: pytest.CaptureFixture[str]) -> None:
    drawn = scenario_for_seed(1, machine=True)
    scenario = replace(drawn, faults={}, seconds=2.0, min_commands=0, min_faults=0)
    options = shlex.split(replay_command(1, scenario))[-1].removeprefix("ARGS=")
    assert main([*shlex.split(options), "--json"]) == 0
    result = run_seed(1, scenario)
    assert result.counts["tips compared"]
    assert json.loads(capsys.readouterr().out)["hash"] == f"{result.hash:08x}"
