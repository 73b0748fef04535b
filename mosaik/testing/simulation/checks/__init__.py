"""What must hold, whoever runs the replicas: one rule a function, asked where it can first break."""

from __future__ import annotations

from mosaik.testing.simulation.checks.ledger import ClusterLedger, Leadership, Ledger
from mosaik.testing.simulation.checks.node import MonitoredNode
from mosaik.testing.simulation.checks.store import PlainStore
from mosaik.testing.simulation.checks.violation import Property, Violation

__all__ = [
    "ClusterLedger",
    "Leadership",
    "Ledger",
    "MonitoredNode",
    "PlainStore",
    "Property",
    "Violation",
]
