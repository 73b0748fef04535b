"""Rules of `mosaik.consensus.faults`."""

from tests.consensus.rules.faults import corrupt_tail, restarts, rollback, two_volatile_voters

__all__ = ["corrupt_tail", "restarts", "rollback", "two_volatile_voters"]
