"""The safety properties, and the global record of a run that is needed to check them.

The checks only observe. They do not depend on the simulated world, so the simulator of the bare
consensus core in the test suite uses them too.

- `monitor` is the entry point. It calls `raft`, `membership` and `snapshot`, which have one function
  per check.
- `results` checks what clients received, with the help of `reference_map`.
- `ledger` records the run, `node` exposes one node, and `store` is the reference model of a disk.
"""

from tests.simulation.checks.ledger import ClusterLedger, LeaderRecord, Ledger
from tests.simulation.checks.node import MonitoredNode
from tests.simulation.checks.store import PlainStore
from tests.simulation.checks.violation import Property, Violation

__all__ = [
    "ClusterLedger",
    "LeaderRecord",
    "Ledger",
    "MonitoredNode",
    "PlainStore",
    "Property",
    "Violation",
]
