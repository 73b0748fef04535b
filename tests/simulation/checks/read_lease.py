"""The invariant of read leases, which holds whether or not a query arrives at the wrong moment.

The passing of time only ends a lease. So it is enough to check a replica after its own steps, and all
replicas after each commit. That includes the paused ones, which may resume with a query at any time.
"""

from typing import Final

from tests.simulation.checks.ledger import Ledger
from tests.simulation.checks.node import MonitoredNode
from tests.simulation.checks.violation import Property

__all__ = ["CLOCK_RATES", "READ_LEASES", "check_lease"]

#: The values of ``read_lease``. An election takes about a second, so the longer ones outlive their leader.
READ_LEASES: Final = (0.0, 0.1, 0.6, 1.5, 2.0)
#: The edge of the assumption: while one clock advances by 0.9 of a lease, no other advances by all of it.
CLOCK_RATES: Final = (0.95, 1.055)


def check_lease(ledger: Ledger, node: MonitoredNode, clock: float) -> None:
    """Require that nothing is committed above the index at which a node would serve a read by its clock."""
    if node.core is None or not (index := node.core.leased_index(clock)):
        return
    role = "leader" if node.core.view.is_leader else "follower"
    ledger.counts[f"leases checked: {role}"] += 1
    if index < (committed := len(ledger.cluster(node.cluster_id).committed)):
        detail = f"the {role} {node.name} would read at index {index}, but {committed} is committed"
        ledger.fail(Property.LEASE_COVERS_COMMITS, detail)
