"""Run seeds of the consensus simulator."""

from collections.abc import Mapping
from typing import Final, TextIO

from tests.simulation.checks import Violation
from tests.simulation.core.simulation import Simulation
from tests.simulation.seeds import MIN_SEEDS, SeedResult, Summary, run_seeds

__all__ = [
    "MIN_COVERAGE",
    "MIN_SEEDS",
    "SeedResult",
    "Summary",
    "replay_command",
    "run_seed",
    "run_seeds",
    "summary",
]

#: The minimum mean per seed of each coverage counter.
MIN_COVERAGE: Final[Mapping[str, float]] = dict.fromkeys(
    ("elections", "truncations", "config changes", "restarts", "prunes", "installs"), 1.0
) | {
    "leases checked: leader": 1.0,
    "leases checked: follower": 1.0,
    "failed syncs": 0.05,
    "applied entries lost": 0.01,
    "restored clusters completed": 0.01,
    "majorities recovered": 0.05,
}


def replay_command(seed: int) -> str:
    """Return the command that repeats a seed and prints its trace."""
    return f"python -m tests.simulation.core --start {seed} --seeds 1 --trace"


def summary() -> Summary:
    """Return an empty summary."""
    return Summary(MIN_COVERAGE, replay_command)


def run_seed(seed: int, trace: TextIO | None = None) -> SeedResult:
    """Run one seed to completion."""
    simulation = Simulation(seed, trace=trace)
    violation = ""
    try:
        simulation.run()
    except Violation as error:
        violation = f"after {simulation.now:.3f} s: {error}"
    return SeedResult(seed, simulation.hash, simulation.steps, simulation.ledger.counts, violation)
