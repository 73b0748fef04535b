"""Whole groups in one process, on virtual time, under faults: one function of a seed.

``mosaik simulate`` runs it from the command line. See ``docs/reference/simulator.md``.
"""

from __future__ import annotations

from mosaik.testing.simulation.checks import Property, Violation
from mosaik.testing.simulation.runner import run_seed, shrink
from mosaik.testing.simulation.scenario import FAULTS, Scenario, draw
from mosaik.testing.simulation.seeds import SeedResult, Summary, run_seeds
from mosaik.testing.simulation.simulation import Simulation
from mosaik.testing.simulation.world.network import NetworkQuality

__all__ = [
    "FAULTS",
    "NetworkQuality",
    "Property",
    "Scenario",
    "SeedResult",
    "Simulation",
    "Summary",
    "Violation",
    "draw",
    "run_seed",
    "run_seeds",
    "shrink",
]
