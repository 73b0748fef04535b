"""The time limit ends a call before the election timeout, but does not count a pause."""

import gc
import time

import pytest

from mosaik.errors import TimeLimitExceeded
from mosaik.machines.machine.evaluation import budget as budgets
from mosaik.machines.machine.evaluation.budget import Budget

ELECTION_TIMEOUT = 2.0


class Clocks:
    """Stands in for the elapsed time and the thread's CPU time."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.elapsed = self.cpu = 0.0
        monkeypatch.setattr(time, "perf_counter", lambda: self.elapsed)
        monkeypatch.setattr(time, "thread_time", lambda: self.cpu)

    def run_to_limit(self, budget: Budget, share: float) -> None:
        """Compute with this part of a core, until the budget is exhausted."""
        with pytest.raises(TimeLimitExceeded):  # noqa: PT012
            while True:
                self.elapsed += 0.01
                self.cpu += 0.01 * share
                budget.check()


@pytest.mark.parametrize("share", [1.0, 0.4])
def test_budget_with_enough_of_a_core_ends_by_cpu_time(
    monkeypatch: pytest.MonkeyPatch, share: float
) -> None:
    clocks = Clocks(monkeypatch)
    clocks.run_to_limit(Budget(ELECTION_TIMEOUT), share)
    assert clocks.cpu == pytest.approx(0.5, abs=0.02)


def test_budget_of_starved_process_ends_before_election_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clocks = Clocks(monkeypatch)
    clocks.run_to_limit(Budget(ELECTION_TIMEOUT), 0.1)
    assert clocks.elapsed == pytest.approx(1.5, abs=0.1)


def test_budget_does_not_count_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    clocks = Clocks(monkeypatch)
    budget = Budget(ELECTION_TIMEOUT)
    for _ in range(100):
        clocks.elapsed += 5
        budget.check()
    clocks.run_to_limit(budget, 1.0)
    assert clocks.cpu == pytest.approx(0.5, abs=0.02)


@pytest.mark.parametrize(("is_free_threaded", "generation"), [(False, 2), (True, 0)])
def test_budget_does_not_count_the_first_collection_of_the_whole_heap(
    monkeypatch: pytest.MonkeyPatch, is_free_threaded: bool, generation: int
) -> None:
    monkeypatch.setattr(budgets, "_ALWAYS_FULL", is_free_threaded)
    monkeypatch.setattr(budgets, "_collections", budgets._Collections())
    clocks = Clocks(monkeypatch)
    gc.disable()  # A real collection must not use up the exemption.
    try:
        budget = Budget(ELECTION_TIMEOUT)
        for phase in "start", "stop":
            budgets._count_collection(phase, {"generation": generation})
            clocks.cpu = clocks.elapsed = 1.0
    finally:
        gc.enable()
    budget.check()
