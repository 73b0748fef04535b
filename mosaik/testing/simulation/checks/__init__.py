"""What must hold, whoever runs the replicas: one rule a function, asked where it can first break."""

from __future__ import annotations

from mosaik.testing.simulation.checks.ledger import ClusterLedger, Leadership, Ledger
from mosaik.testing.simulation.checks.monitored import Watched
from mosaik.testing.simulation.checks.store import PlainStore
from mosaik.testing.simulation.checks.violation import Property, Violation

__all__ = [
    "ClusterLedger",
    "Leadership",
    "Ledger",
    "PlainStore",
    "Property",
    "Violation",
    "Watched",
]
