"""Rules of `mosaik.consensus.faults`."""

from tests.consensus.rules.faults import (
    applied,
    corrupt_tail,
    restarts,
    rollback,
    state_loss,
    sync_failure,
    two_volatile_voters,
)

__all__ = [
    "applied",
    "corrupt_tail",
    "restarts",
    "rollback",
    "state_loss",
    "sync_failure",
    "two_volatile_voters",
]
