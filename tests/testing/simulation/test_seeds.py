"""The correct group under all faults at once."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from mosaik.testing.linearizability import Vacuous
from mosaik.testing.simulation import (
    FAULTS,
    Simulation,
    Summary,
    Violation,
    run_seed,
    run_seeds,
    runner,
)
from mosaik.testing.simulation.runner import MIN_COVERAGE, replay_command, run_quorum_loss
from mosaik.testing.simulation.seeds import MIN_SEEDS
from tests.testing.simulation.telling import Watched, busier

PARTS, SEEDS = 6, 50
BEYOND = 12
#: Of each part's seeds, at least so many have a history that shows something as they are drawn. The soak runs
#: them that way only.
TELLING = 4 / 5


class Counted(Watched):
    """Fails unless its history shows something; a calm seed may show it in a second, busier run."""

    def run(self) -> Simulation:
        super().run()
        try:
            self.assert_not_vacuous()
        except Vacuous:
            self._run_busier()
        else:
            self.ledger.counts["telling histories"] += 1
        return self

    def _run_busier(self) -> None:
        again = Watched(self.seed, busier(self.scenario))
        try:
            again.run()
            again.assert_not_vacuous()
        except (Violation, Vacuous) as found:  # the seed's own replay would show nothing of it
            raise AssertionError(
                f"only with busier(scenario_for_seed({self.seed})): {found}"
            ) from found


@pytest.mark.slow
@pytest.mark.timeout(280)
@pytest.mark.parametrize("part", range(PARTS))
def test_no_seed_breaks_a_rule(
    part: int, record_property: Callable[[str, object], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner, "Simulation", Counted)  # the same runs, looked at more closely
    summary = Summary(MIN_COVERAGE, replay_command)
    for outcome in run_seeds(run_seed, part * SEEDS, SEEDS, workers=1):
        summary.add(outcome)
    record_property("simulation", (summary.seeds, summary.steps, dict(summary.counts)))
    assert summary.seeds >= MIN_SEEDS, "too few to say whether they reach anything"
    assert summary.passed, "\n".join(summary.lines())
    assert summary.counts["telling histories"] >= TELLING * SEEDS, "too many histories are vacuous"
    # A fault that is drawn and never done would prove nothing.
    happen = [*(f"fault: {name}" for name in FAULTS), "scattered damage", "places given away"]
    assert [name for name in happen if not summary.counts[name]] == []


@pytest.mark.slow
@pytest.mark.timeout(240)
def test_what_nothing_could_survive_is_refused_and_never_answered_wrongly() -> None:
    summary = Summary({}, replay_command)
    for outcome in run_seeds(run_quorum_loss, 0, BEYOND, workers=1):
        summary.add(outcome)
    assert summary.passed, "\n".join(summary.lines())
    assert summary.counts["acknowledged"] > BEYOND, "it served until then"
