"""Planted bugs, which prove that the simulator's checks can fail.

Each bug replaces functions of the library by name for the duration of one test. The simulator must
detect it, and the correct code must pass the same seed.
"""

from tests.simulation.bugs import (
    consensus,
    coordination,
    runtime,
    snapshots,
    storage,
    upgrades,
)
from tests.simulation.bugs.registry import BUGS, MIN_COMMANDS, Bug

__all__ = [
    "BUGS",
    "MIN_COMMANDS",
    "Bug",
    "consensus",
    "coordination",
    "runtime",
    "snapshots",
    "storage",
    "upgrades",
]
