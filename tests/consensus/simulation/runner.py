"""Seeds of the consensus simulator."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, TextIO

from mosaik.testing.simulation.checks import Violation
from mosaik.testing.simulation.seeds import MIN_SEEDS, SeedResult, Summary, run_seeds
from tests.consensus.simulation.simulation import Simulation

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

#: What a run must reach once a seed, on average; less, and it proves too little.
MIN_COVERAGE: Final[Mapping[str, float]] = dict.fromkeys(
    ("elections", "truncations", "config changes", "restarts"), 1.0
)


def replay_command(seed: int) -> str:
    """How a person sees one seed's trace."""
    return f"python -m tests.consensus.simulation --start {seed} --seeds 1 --trace"


def summary() -> Summary:
    """One that nothing was added to."""
    return Summary(MIN_COVERAGE, replay_command)


def run_seed(seed: int, trace: TextIO | None = None) -> SeedResult:
    """Runs one seed to its end."""
    simulation = Simulation(seed, trace=trace)
    violation = ""
    try:
        simulation.run()
    except Violation as found:
        violation = f"after {simulation.now:.3f} s: {found}"
    return SeedResult(seed, simulation.hash, simulation.steps, simulation.ledger.counts, violation)
