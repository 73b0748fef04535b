"""``make simulate``: single and multiple seeds, shrinking, replay and interruption."""

import json
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import pytest

from mosaik.cli import output
from mosaik.protocol.calls.results import Pending
from mosaik.replica.requests.reads import ReadQueue
from tests.simulation import Property, Scenario, run_seed
from tests.simulation.cli import main
from tests.simulation.runner import scenario_for_seed
from tests.simulation.world.scratch import SCRATCH

Capsys = pytest.CaptureFixture[str]
Run = Callable[..., tuple[int, str, str]]


@pytest.fixture
def run(capsys: Capsys) -> Run:
    def run(*arguments: str) -> tuple[int, str, str]:
        status = main(arguments)
        out, err = capsys.readouterr()
        return status, out, err

    return run


def short_scenario(seed: int, **kind: bool) -> Scenario:
    return replace(scenario_for_seed(seed, **kind), seconds=3.0, min_commands=10, min_faults=1)


@pytest.fixture
def short_seeds(monkeypatch: pytest.MonkeyPatch) -> None:
    """For tests of the report. `test_seeds` runs the same seeds at their full length."""
    monkeypatch.setattr("tests.simulation.cli.scenario_for_seed", short_scenario)


@pytest.mark.slow
@pytest.mark.usefixtures("short_seeds")
def test_single_seed_prints_hash_and_counters(run: Run) -> None:
    status, out, _ = run("--seed", "3")
    assert status == 0
    outcome = run_seed(3, short_scenario(3))
    assert out.startswith(f"seed 3: hash {outcome.hash:08x}, {outcome.steps} steps\n")
    assert out.endswith("no violations\n")
    assert f"{outcome.counts['acknowledged']}\n" in out


@pytest.mark.slow
@pytest.mark.usefixtures("short_seeds")
def test_single_seed_has_same_hash_with_json_and_trace(run: Run) -> None:
    status, out, _ = run("--seed", "3", "--json")
    result = json.loads(out)
    assert status == 0
    assert result["seed"] == 3
    assert result["violation"] == ""
    status, out, _ = run("--seed", "3", "--trace")
    assert f"hash {result['hash']}" in out.splitlines()[-1 - len(result["counts"]) - 1]


@pytest.mark.slow
@pytest.mark.usefixtures("short_seeds")
def test_report_is_independent_of_worker_count(run: Run) -> None:
    reports: list[dict[str, Any]] = []
    for workers in ("1", "2"):
        status, out, _ = run("--seeds", "4", "--seed", "9", "--workers", workers, "--json")
        assert status == 0
        reports.append(json.loads(out) | {"seconds": 0})
    assert reports[0] == reports[1]
    assert reports[0]["seeds"] == 4
    assert reports[0]["failures"] == []
    assert reports[0]["too_few_seeds"], "the report must say that coverage was not checked"
    status, out, _ = run("--seeds", "2")
    assert status == 0
    assert out.startswith("2 seeds, ")
    assert "elections" in out


@pytest.mark.slow
def test_violation_is_shrunk_and_replayable(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    def at_once(reads: ReadQueue, query: object, pending: Pending[object], evaluate: Any) -> None:
        reads._run(evaluate or reads._evaluate, query, pending)

    monkeypatch.setattr(ReadQueue, "submit", at_once)
    monkeypatch.setattr(output, "_LINE_INTERVAL", 0.0)
    first = next(seed for seed in range(20) if run_seed(seed).violation)
    status, out, err = run("--seeds", "2", "--seed", str(first), "--workers", "1", "--json")
    assert status == 1
    report = json.loads(out)
    assert report["passed"] is False
    failure, shrunk = report["failures"][0], report["shrunk"]
    # The violation is printed immediately, because a long run may be interrupted.
    assert f"seed {first}: {failure['violation']}\n  replay: {failure['replay']}" in err
    assert "shrinking: 1 scenarios\n" in err, "the total is not known in advance"
    assert failure["seed"] == first
    assert failure["replay"] == f'make simulate ARGS="--seed {first} --trace"'
    assert Property.LINEARIZABLE.value in shrunk["violation"]
    command = shlex.split(shrunk["replay"])
    assert command[:2] == ["make", "simulate"]
    status, out, err = run(*shlex.split(command[2].removeprefix("ARGS=")))
    assert status == 1
    assert out.rstrip().endswith(shrunk["violation"])
    assert not err
    # A single-seed run reports the same.
    status, out, _ = run("--seed", str(first))
    assert status == 1
    assert out.splitlines()[-4:] == [
        failure["violation"],
        f"  replay: {failure['replay']}",
        f"shrunk: {shrunk['violation']}",
        f"  replay: {shrunk['replay']}",
    ]
    status, out, _ = run("--seed", str(first), "--no-shrink", "--json")
    assert status == 1
    alone = json.loads(out)
    assert (alone["violation"], alone["replay"]) == (failure["violation"], failure["replay"])
    assert "shrunk" not in alone


@pytest.mark.slow
@pytest.mark.usefixtures("short_seeds")
def test_seeds_option_of_one_prints_multi_seed_report(run: Run) -> None:
    status, out, _ = run("--seeds", "1", "--seed", "3", "--workers", "1", "--json")
    assert status == 0
    report = json.loads(out)
    assert (report["seeds"], report["passed"], report["failures"]) == (1, True, [])


def orphaned_scratch() -> set[Path]:
    """Return the scratch directories of exited processes. Other simulations may be running."""
    result = SCRATCH.glob("mosaik-simulation-*")
    return {path for path in result if not Path("/proc", path.name.split("-")[2]).exists()}


@pytest.mark.slow
def test_repeated_interrupt_exits_cleanly_and_removes_scratch() -> None:
    """A terminal sends Ctrl-C to the workers too."""
    command = [sys.executable, "-m", "tests.simulation", "--seeds", "500", "--workers", "2"]
    before = orphaned_scratch()
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, process_group=0) as process:
        assert process.stderr is not None
        assert "simulating" in process.stderr.readline()
        os.killpg(process.pid, signal.SIGINT)
        os.killpg(process.pid, signal.SIGINT)
        assert "Traceback" not in process.stderr.read()  # returns once all workers have exited
    # The second signal may arrive during interpreter shutdown, after the default handler is
    # restored.
    assert process.returncode in (130, -signal.SIGINT)
    assert orphaned_scratch() <= before


#: Runs seeds that never end. SIGINT arrives while two are running, and again while they are joined.
ENDLESS: Final = """
import multiprocessing, signal, sys, threading
from tests.simulation import run_seeds
from tests.simulation.world.scratch import scratch_directory

signal.signal(signal.SIGTERM, lambda *_: None)  # which workers are not to inherit
under_way = multiprocessing.get_context("fork").Barrier(3)

def endless(seed):
    with scratch_directory():
        under_way.wait()
        signal.pause()

def interrupt():
    under_way.wait()
    signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

def join(thread, *timeout):
    signal.raise_signal(signal.SIGINT)
    joined(thread, *timeout)

threading.Thread(target=interrupt).start()
joined, threading.Thread.join = threading.Thread.join, join
try:
    list(run_seeds(endless, 0, 20))
except KeyboardInterrupt:
    sys.exit(130)
"""


@pytest.mark.slow
def test_interrupt_starts_no_further_seed() -> None:
    command, before = [sys.executable, "-c", ENDLESS], orphaned_scratch()
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, process_group=0) as process:
        try:
            _, err = process.communicate(timeout=30)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            raise
    assert (process.returncode, err) == (130, "")
    assert orphaned_scratch() <= before


@pytest.mark.slow
def test_quorum_loss_scenario_passes(run: Run) -> None:
    status, out, _ = run("--seed", "3", "--quorum-loss")
    assert status == 0
    assert "no violations" in out


@pytest.mark.parametrize(
    ("arguments", "remedy"),
    [
        (("--trace",), "pass --seed"),
        (("--nodes", "3"), "pass --seed"),
        (("--seed", "1", "--seeds", "2", "--trace"), "omit --seeds"),
    ],
)
def test_single_seed_options_require_single_seed(
    run: Run, arguments: tuple[str, ...], remedy: str
) -> None:
    status, _, err = run(*arguments)
    assert status == 2
    assert remedy in err


@pytest.mark.slow
@pytest.mark.parametrize("nodes", ["3", "6", "9"])
def test_simulation_passes_with_any_initial_voter_count(run: Run, nodes: str) -> None:
    """Every initial node is a voter, even if the seed draws a lower voter limit."""
    status, out, _ = run("--seed", "4", "--nodes", nodes, "--seconds", "5")
    assert status == 0, out


def test_fewer_than_three_nodes_are_refused(run: Run) -> None:
    """A group of one or two tolerates no lost disk, so the faults would exceed its guarantees."""
    status, _, err = run("--seed", "4", "--nodes", "2")
    assert status == 2
    assert "3<=x<=9" in err


def test_unknown_fault_suggests_nearest(run: Run) -> None:
    status, _, err = run("--seed", "1", "--faults", "crahs")
    assert status != 0
    assert "unknown fault 'crahs'" in err
    assert "crash" in err
