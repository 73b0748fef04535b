"""The correct core passes the consensus simulator, and the simulator detects liveness bugs."""

import os
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from mosaik.consensus import Submit
from mosaik.consensus.raft import election, leader, read_index
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.peers import Progress
from tests.consensus.mutants import counts_old_terms, scenarios
from tests.consensus.mutants.mutant import nothing
from tests.consensus.rules.helpers import do, group
from tests.planting import replaces, skips
from tests.simulation.core import Property, Scenario, Simulation, Violation
from tests.simulation.core.network import LinkQuality
from tests.simulation.core.runner import (
    MIN_COVERAGE,
    MIN_SEEDS,
    SeedResult,
    run_seed,
    run_seeds,
)
from tests.simulation.core.runner import (
    summary as new_summary,
)
from tests.simulation.core.stops import why_stalled
from tests.simulation.seeds import EXCUSED

ROOT = Path(__file__).resolve().parents[3]

#: The seeds are fixed, so that the coverage of a part does not depend on the machine's speed.
PARTS = 2
SEEDS_PER_PART = 100


@pytest.mark.slow
@pytest.mark.parametrize(
    "part", [pytest.param(it, marks=[pytest.mark.campaign] if it else []) for it in range(PARTS)]
)
def test_correct_core_passes_random_scenarios(
    part: int, record_property: Callable[[str, object], None]
) -> None:
    summary, began = new_summary(), time.monotonic()
    for result in run_seeds(run_seed, part * 1_000_000, SEEDS_PER_PART, workers=1):
        summary.add(result)
    summary.seconds = time.monotonic() - began
    record_property("simulation", (summary.seeds, summary.steps, dict(summary.counts)))
    assert summary.passed, "\n".join(summary.lines())


SPECIAL = {
    "churn": scenarios.CHURN,
    "split votes": scenarios.SPLIT,
    "compaction": replace(scenarios.GROWTH, snapshot_every=3, tail_entries=4),
    "growth": scenarios.GROWTH,
    "untrusted stores": scenarios.UNTRUSTED,
    "lost applied entries": scenarios.LOST_ENTRIES,
    "restored": scenarios.RESTORED,
    "changing leases": scenarios.CHANGING_LEASES,
    "bootstrap": scenarios.BOOTSTRAP,
    "overlapping proposals": scenarios.OVERLAP,
    "merge": replace(scenarios.MERGE, submit_every=0.1, submit_from=7.0),
    "merge under load": scenarios.MERGE_UNDER_LOAD,
}


@pytest.mark.campaign
@pytest.mark.parametrize("scenario", SPECIAL.values(), ids=SPECIAL)
def test_correct_core_passes_special_scenario(scenario: Scenario) -> None:
    for seed in range(12):
        Simulation(seed, scenario).run()


@pytest.mark.slow
def test_trace_does_not_depend_on_python_hash_seed() -> None:
    def hashes(hash_seed: str) -> str:
        command = [sys.executable, "-m", "tests.simulation.core", "--hashes"]
        return subprocess.run(
            [*command, "--seeds", "5", "--start", "70", "--workers", "1"],
            cwd=ROOT,
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            check=True,
            capture_output=True,
            text=True,
        ).stdout.partition("5 seeds")[0]

    first = hashes("1")
    assert len(first.splitlines()) == 5
    assert first == hashes("2")
    assert len(set(first.split()[1::2])) == 5, "different seeds must give different traces"


@pytest.mark.slow
def test_summary_shows_replay_command_of_failing_seed() -> None:
    with pytest.MonkeyPatch.context() as patch:
        counts_old_terms(patch)
        patch.setattr(Core, "_forget_leader_match", nothing)
        failing = next(o for o in map(run_seed, range(200)) if o.violation)
        assert run_seed(failing.seed).hash == failing.hash
    summary = new_summary()
    summary.add(failing)
    assert not summary.passed
    replay = f"replay: python -m tests.simulation.core --start {failing.seed} --seeds 1 --trace"
    assert any(replay in line for line in summary.lines())


@pytest.mark.parametrize("missing", MIN_COVERAGE)
def test_summary_fails_if_counter_is_below_minimum(missing: str) -> None:
    summary = new_summary()
    for seed in range(MIN_SEEDS):
        is_enough = seed + 1 >= MIN_COVERAGE[missing] * MIN_SEEDS
        reached = Counter({name: 1 for name in MIN_COVERAGE if name != missing or not is_enough})
        summary.add(SeedResult(seed, 0, 1, reached))
    assert not summary.passed
    assert any(missing in line for line in summary.lines() if "low coverage" in line)


@pytest.mark.slow
def test_liveness_is_violated_if_no_node_campaigns() -> None:
    quiet = replace(scenarios.CHURN, seconds=3.0, faults={"crash leader": 1})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(election, "start_pre_vote", Core.reset_election_timer)
        violated: list[Property] = []
        for seed in range(5):
            try:
                Simulation(seed, quiet).run()
            except Violation as violation:
                violated.append(violation.property)
    assert Property.LIVENESS in violated


@pytest.mark.slow
def test_liveness_is_violated_if_suspect_replica_never_catches_up() -> None:
    """A suspect replica's acknowledgement is not counted, but must free space in the leader's window."""
    scenario = replace(
        scenarios.CHURN,
        seconds=6.0,
        fault_every=0.6,
        window=1,
        message_bytes=100,
        faults={"corrupt tail": 1},
    )

    def acknowledge(progress: Progress, match: int, *, counted: bool) -> bool:
        return before(progress, match if counted else 0, counted=counted)

    before = Progress.acknowledge

    def stuck() -> list[Property]:
        violated: list[Property] = []
        for seed in range(6):
            try:
                Simulation(seed, scenario).run()
            except Violation as violation:
                violated.append(violation.property)
        return violated

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Progress, "acknowledge", acknowledge)
        assert set(stuck()) == {Property.LIVENESS}
    assert stuck() == []


def churn(seeds: range) -> None:
    for seed in seeds:
        Simulation(seed, replace(scenarios.CHURN, seconds=5.0)).run()


@pytest.mark.slow
def test_unanswered_command_is_detected() -> None:
    def submit(core: Core, item: Submit) -> None:
        if item.token % 7:
            before(core, item)

    before = leader.on_submit
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(leader, "on_submit", submit)
        with pytest.raises(Violation, match="neither accepted nor rejected"):
            # some commands arrive without a leader and are rejected before they reach the bug
            churn(range(5))


@pytest.mark.slow
def test_unanswered_read_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    lossy = Scenario(
        expect=3, seconds=3.0, fault_every=0.0, read_every=0.05, quality=LinkQuality(loss=0.1)
    )
    Simulation(0, lossy).run()
    skips(read_index.resend_forwarded).plant(monkeypatch)
    with pytest.raises(Violation, match="neither accepted nor rejected ReadRequest"):
        Simulation(0, lossy).run()


@pytest.mark.slow
def test_liveness_is_violated_if_majority_cannot_commit_alone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    quiet = Scenario(expect=3, seconds=2.0, fault_every=0.0, heals_majority=True)
    assert Simulation(0, quiet).run().ledger.counts["majorities recovered"]
    quorum_index = leader._quorum_index

    def wait_for_all(core):
        return min(quorum_index(core), *leader.match_indices(core).values())

    replaces(quorum_index, wait_for_all).plant(monkeypatch)
    Simulation(0, replace(quiet, heals_majority=False)).run()
    with pytest.raises(Violation, match="commits nothing without"):
        Simulation(0, quiet).run()


def test_stale_configuration_without_majority_excuses_no_standstill() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "node 4 observer", "bond all", "run 1", "cut 4/1,2,3")
    do(transcript, "leave 3", "run 1", "leave 2", "run 1")
    nodes = list(transcript.nodes.values())
    first, stale = nodes[0], nodes[3]
    assert stale.core is not None
    assert len(stale.core.view.configuration.voters) == 3
    cluster = transcript.ledger.cluster(first.cluster_id)
    assert why_stalled(cluster, nodes) == ""
    assert why_stalled(cluster, nodes, [first]) == "too many voters were wiped, left or stopped"


def test_summary_shows_how_many_seeds_were_excused_and_why() -> None:
    summary = new_summary()
    for seed in range(4):
        summary.add(SeedResult(seed, 0, 1, Counter([] if seed else [EXCUSED + "no quorum"])))
    assert "1 seeds (25.0%) ended in an excused standstill:\n      1 no quorum" in "\n".join(
        summary.lines()
    )
