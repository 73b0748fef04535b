"""Batches of seeds: the correct code passes them, and low coverage fails them."""

from collections import Counter
from collections.abc import Callable

import pytest

from mosaik.testing.linearizability import Vacuous
from tests.simulation import (
    FAULTS,
    Scenario,
    SeedResult,
    Simulation,
    Summary,
    Violation,
    run_seed,
    run_seeds,
    runner,
)
from tests.simulation.runner import (
    MIN_COVERAGE,
    MIN_UPGRADE_COVERAGE,
    replay_command,
    run_quorum_loss,
    run_upgrades,
    scenario_for_seed,
)
from tests.simulation.seeds import MIN_SEEDS
from tests.simulation.selftest.seed_counts import PARTS, SEEDS
from tests.simulation.selftest.vacuity import LeaderTrackingSimulation, busier

#: It needs four healthy voters, so it takes effect in only 3% of the seeds, and a part can miss it.
RARE_FAULT = "corrupt config change"
QUORUM_LOSS_SEEDS = 12
UPGRADE_SEEDS = 4
#: The minimum fraction of seeds whose unmodified scenario gives a history that is not vacuous. The soak
#: test runs only unmodified scenarios.
MIN_NON_VACUOUS = 4 / 5


class NonVacuousSimulation(LeaderTrackingSimulation):
    """A simulation that fails if its history is vacuous, even in a second run with more load."""

    def run(self) -> Simulation:
        super().run()
        try:
            self.assert_not_vacuous()
        except Vacuous:
            self._run_busier()
        else:
            self.ledger.counts["non-vacuous histories"] += 1
        return self

    def _run_busier(self) -> None:
        rerun = LeaderTrackingSimulation(self.seed, busier(self.scenario))
        try:
            rerun.run()
            rerun.assert_not_vacuous()
        except (Violation, Vacuous) as error:  # the seed's replay command would not reproduce this
            raise AssertionError(
                f"only with busier(scenario_for_seed({self.seed})): {error}"
            ) from error


@pytest.mark.campaign
@pytest.mark.timeout(900)
@pytest.mark.parametrize("part", range(PARTS))
def test_correct_code_passes_all_seeds(
    part: int, record_property: Callable[[str, object], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner, "Simulation", NonVacuousSimulation)
    summary = Summary(MIN_COVERAGE, replay_command)
    for result in run_seeds(run_seed, part * SEEDS, SEEDS, workers=1):
        summary.add(result)
    record_property("simulation", (summary.seeds, summary.steps, dict(summary.counts)))
    assert summary.seeds >= MIN_SEEDS, "too few seeds for the coverage check"
    assert summary.passed, "\n".join(summary.lines())
    assert summary.counts["non-vacuous histories"] >= MIN_NON_VACUOUS * SEEDS
    # A fault that never takes effect tests nothing.
    faults = [*(f"fault: {name}" for name in FAULTS), "scattered corruption", "dead voters removed"]
    faults.remove(f"fault: {RARE_FAULT}")
    assert [name for name in faults if not summary.counts[name]] == []


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_correct_code_passes_seeds_until_the_rare_fault_takes_effect() -> None:
    scenario = Scenario(nodes=4, joiners=0, min_faults=0, faults={RARE_FAULT: 4.0})
    runs = (Simulation(seed, scenario).run() for seed in range(SEEDS))
    assert any(run.ledger.counts[f"fault: {RARE_FAULT}"] for run in runs)


@pytest.mark.slow
def test_correct_code_passes_seeds_with_upgrades() -> None:
    summary = Summary({}, lambda seed: replay_command(seed, scenario_for_seed(seed, upgrades=True)))
    for result in run_seeds(run_upgrades, 1, UPGRADE_SEEDS, workers=1):  # `test_bugs` runs seed 0
        summary.add(result)
    assert summary.passed, "\n".join(summary.lines())
    assert [name for name in MIN_UPGRADE_COVERAGE if not summary.counts[name]] == []


@pytest.mark.campaign
@pytest.mark.timeout(900)
def test_correct_code_rejects_requests_after_quorum_loss() -> None:
    summary = Summary({}, replay_command)
    for result in run_seeds(run_quorum_loss, 0, QUORUM_LOSS_SEEDS, workers=1):
        summary.add(result)
    assert summary.passed, "\n".join(summary.lines())
    assert summary.counts["acknowledged"] > QUORUM_LOSS_SEEDS, (
        "the group must serve before the loss"
    )


@pytest.mark.slow_variants
@pytest.mark.parametrize("missing", MIN_COVERAGE)
def test_summary_fails_if_counter_is_below_minimum(missing: str) -> None:
    summary = Summary(MIN_COVERAGE, replay_command)
    for seed in range(MIN_SEEDS):
        omit = seed >= MIN_COVERAGE[missing] * MIN_SEEDS - 1
        counts = Counter({name: 1 for name in MIN_COVERAGE if name != missing or not omit})
        summary.add(SeedResult(seed, 0, 1, counts))
    assert summary.low_coverage == [missing]
    assert not summary.passed
    minimum = f"{MIN_COVERAGE[missing]:g}"
    assert f"low coverage: the mean of '{missing}' is below {minimum} per seed" in summary.lines()


def test_summary_skips_coverage_check_with_too_few_seeds() -> None:
    summary = Summary(MIN_COVERAGE, replay_command)
    for seed in range(MIN_SEEDS):
        assert summary.too_few_seeds
        assert summary.report()["too_few_seeds"]
        assert summary.passed
        summary.add(SeedResult(seed, 0, 1, Counter()))
    assert not summary.too_few_seeds
    assert not summary.passed
