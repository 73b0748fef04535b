"""Planted bugs, which prove that the simulator's checks can fail.

Each bug replaces functions of the library by name for the duration of one test. The simulator must
detect it, and the correct code must pass the same seed.
"""

from tests.planting import registered
from tests.simulation.bugs import (
    bootstrap,
    consensus,
    coordination,
    exceptions,
    floods,
    identities,
    keys,
    leases,
    machine,
    runtime,
    snapshots,
    starvation,
    storage,
    upgrades,
    witnesses,
    zones,
)
from tests.simulation.bugs.bug import MIN_COMMANDS, SimulatedBug

BUGS = registered(SimulatedBug)

__all__ = [
    "BUGS",
    "MIN_COMMANDS",
    "SimulatedBug",
    "bootstrap",
    "consensus",
    "coordination",
    "exceptions",
    "floods",
    "identities",
    "keys",
    "leases",
    "machine",
    "runtime",
    "snapshots",
    "starvation",
    "storage",
    "upgrades",
    "witnesses",
    "zones",
]
