"""Deterministic simulation of complete groups on virtual time, with fault injection.

A run is a pure function of its seed. Call `run_seed` from Python, or run `make simulate`.

The package is layered. Each layer imports only from the layers below it:

- `runner` runs, replays and shrinks one seed. `seeds` runs many in parallel.
- `simulation` sequences the phases of a run. `liveness` is the final phase.
- `faults` decides what fails and when.
- `workload` contains the clients.
- `world` simulates time, event loops, the network, disks and processes.
- `checks` contains the safety properties. `scenario` contains the parameters of a run.
"""

from tests.simulation.checks import Property, Violation
from tests.simulation.runner import run_seed, shrink
from tests.simulation.scenario import FAULTS, NetworkQuality, Scenario, draw_scenario
from tests.simulation.seeds import SeedResult, Summary, run_seeds
from tests.simulation.simulation import Simulation

__all__ = [
    "FAULTS",
    "NetworkQuality",
    "Property",
    "Scenario",
    "SeedResult",
    "Simulation",
    "Summary",
    "Violation",
    "draw_scenario",
    "run_seed",
    "run_seeds",
    "shrink",
]
