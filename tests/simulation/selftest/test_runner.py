"""Running one seed: determinism, error reporting, the replay command and shrinking."""

import io
import os
import shlex
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from tests.simulation import Property, Simulation, Violation, run_seed
from tests.simulation.bugs.consensus import vote_is_not_persisted
from tests.simulation.checks import monitor
from tests.simulation.cli import simulate
from tests.simulation.runner import replay_command, scenario_for_seed, shrink
from tests.simulation.world.world import World

ROOT = Path(__file__).resolve().parents[3]


@pytest.mark.slow
def test_small_entry_cache_makes_replicas_read_from_store() -> None:
    scenario = replace(scenario_for_seed(1), tail_entries=24)
    assert run_seed(1, scenario).counts["fetches"]


@pytest.mark.slow
def test_run_seed_reports_unexpected_exception_as_violation() -> None:
    def raises(*_: object) -> None:
        raise RuntimeError("the scheduler is stuck")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Simulation, "_has_reached_minimums", raises)
        result = run_seed(2, replace(scenario_for_seed(2), seconds=1.0))
    assert "the scheduler is stuck" in result.violation
    assert result.seed == 2


@pytest.mark.slow
def test_violation_during_write_fails_run() -> None:
    """The library treats any exception from a store as a failed write, reopens it and continues."""

    def violate(*_: object) -> None:
        raise Violation(Property.ONE_VOTE, "planted")

    for hook in ("before_write", "after_write"):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(monitor, hook, violate)
            assert "One Vote per Term: planted" in run_seed(2).violation


@pytest.mark.campaign
def test_trace_does_not_depend_on_python_hash_seed() -> None:
    def hashes(hash_seed: str) -> list[str]:
        program = (
            "from tests.simulation import run_seed\n"
            "for seed in range(40, 44): print(f'{run_seed(seed).hash:08x}')\n"
        )
        return subprocess.run(
            [sys.executable, "-c", program],
            cwd=ROOT,
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            check=True,
            capture_output=True,
            text=True,
        ).stdout.split()

    first = hashes("1")
    assert first == hashes("2")
    assert len(set(first)) == 4, "different seeds must give different traces"


@pytest.mark.slow
def test_tracing_does_not_change_run() -> None:
    trace = io.StringIO()
    assert run_seed(2, trace=trace).hash == run_seed(2).hash
    lines = trace.getvalue().splitlines()
    assert len(lines) > 1000
    assert any("crash" in line for line in lines)


@pytest.mark.parametrize(
    ("minimums", "options"),
    [
        ({}, ""),
        ({"min_commands": 0, "min_faults": 0}, " --min-commands 0"),
        ({"min_commands": 9}, " --min-commands 9 --min-faults 5"),
    ],
)
def test_replay_command_includes_changed_minimums(minimums: dict[str, Any], options: str) -> None:
    command = replay_command(3, replace(scenario_for_seed(3), **minimums))
    assert command == f'make simulate ARGS="--seed 3{options} --trace"'


@pytest.mark.slow
def test_failing_seed_is_shrunk_and_replayed_by_printed_command() -> None:
    with pytest.MonkeyPatch.context() as patch:
        # This bug shows within seconds, which keeps the many runs of shrinking short.
        vote_is_not_persisted(patch)
        failing = next(result for result in map(run_seed, range(20)) if result.violation)
        assert run_seed(failing.seed) == failing

        drawn = scenario_for_seed(failing.seed)
        progress: list[None] = []
        shrunk = shrink(failing.seed, drawn, progress=lambda: progress.append(None))
        assert shrunk is not None
        assert len(progress) == shrunk.runs - 1
        assert Property.DURABLE_VOTE.value in shrunk.result.violation
        assert run_seed(failing.seed, shrunk.scenario) == shrunk.result

        command = replay_command(failing.seed, shrunk.scenario)
        arguments = shlex.split(shlex.split(command)[2].removeprefix("ARGS="))[:-1]
        replayed = CliRunner().invoke(simulate, arguments)
        assert replayed.exit_code == 1
        assert shrunk.result.violation in replayed.output
    assert len(shrunk.scenario.faults) < len(drawn.faults)
    assert command.startswith(f"make simulate ARGS=\"--seed {failing.seed} --faults '")
    assert command.endswith(' --trace"')
    assert shrink(failing.seed, shrunk.scenario) is None, "it must pass without the bug"


@pytest.mark.slow
def test_shrink_keeps_scenario_that_only_misses_its_minimums() -> None:
    """A smaller scenario would miss them too, but for a trivial reason."""
    failing = replace(scenario_for_seed(0), seconds=3.0, min_commands=10**6)
    shrunk = shrink(0, failing)
    assert shrunk is not None
    assert shrunk.scenario == failing
    assert "commands and" in shrunk.result.violation


@pytest.mark.slow
def test_shrink_reduces_failure_that_occurs_after_nominal_duration(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail_late(world: World, *arguments: Any) -> Any:
        if world.now > 5:
            world.report_error(Violation(Property.ONE_VOTE, "planted"), "")
        return after_step(world, *arguments)

    after_step = World.after_step
    monkeypatch.setattr(World, "after_step", fail_late)
    shrunk = shrink(0, replace(scenario_for_seed(0), seconds=3.0))
    assert shrunk is not None
    assert not shrunk.scenario.faults
    assert shrunk.scenario.min_commands == 0
