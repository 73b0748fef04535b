"""The scenarios that expose the mutants, and that the correct core must pass."""

from dataclasses import replace

from tests.simulation.checks.read_lease import CLOCK_RATES
from tests.simulation.core import NodePlan, Scenario
from tests.simulation.core.network import LinkQuality

__all__ = [
    "BOOTSTRAP",
    "CHANGING_LEASES",
    "CHURN",
    "COMPACTION",
    "EARLY",
    "FIVE",
    "GRANTS",
    "GROWTH",
    "LEASES",
    "LOST_ENTRIES",
    "MERGE",
    "MERGE_UNDER_LOAD",
    "OVERLAP",
    "READS",
    "RESTORED",
    "SPLIT",
    "THREE",
    "UNTRUSTED",
]

THREE = (NodePlan(), NodePlan(), NodePlan())
FIVE = (*THREE, NodePlan(), NodePlan())

#: Frequent leader changes under load.
CHURN = Scenario(
    nodes=THREE,
    expect=3,
    seconds=10.0,
    fault_every=1.0,
    submit_every=0.1,
    faults={
        "isolate leader": 6,
        "crash leader": 3,
        "slow disk": 2,
        "pause leader": 1,
        "write failure": 1,
    },
)
#: Simultaneous candidates and split votes.
SPLIT = replace(CHURN, nodes=FIVE, jitter=0.0, quality=LinkQuality(seconds=(0.01, 0.1)))
#: Reads at a deposed leader while a new one commits.
READS = replace(
    CHURN, submit_every=0.02, fault_every=2.0, faults={"pause leader": 1, "isolate leader": 2}
)
#: Read leases that outlive their leader.
LEASES = replace(
    CHURN,
    nodes=FIVE,
    expect=5,
    seconds=20.0,
    read_lease=2.0,
    read_every=0.05,
    clock_rates=CLOCK_RATES,
    faults={"pause": 3, "leadership transfer": 2, "crash leader": 1},
)
#: Their duration changes just before an election.
CHANGING_LEASES = replace(
    LEASES, fault_every=0.8, submit_every=0.4, faults={"change read lease": 1}
)
#: Holders fall behind a leader that stays.
GRANTS = replace(
    LEASES,
    seconds=10.0,
    fault_every=0.5,
    read_lease=0.6,
    quality=LinkQuality(loss=0.05, slow=0.1),
    faults={"pause": 2, "slow disk": 1},
)
#: Members join and leave.
GROWTH = replace(
    CHURN,
    nodes=FIVE,
    faults={
        "join": 6,
        "disk wipe": 2,
        "remove member": 3,
        "leave": 1,
        "crash leader": 2,
        "isolate leader": 2,
    },
    joiners=3,
)
#: Bootstrap under faults: proposals overlap, fail and are abandoned.
BOOTSTRAP = Scenario(
    nodes=(*THREE, NodePlan()),
    expect=2,
    seconds=8.0,
    fault_every=0.6,
    early_fault_every=0.12,
    submit_every=0.0,
    faults={"partition": 3, "crash": 3, "disk wipe": 2, "connection reset": 3, "join": 2},
)
#: The last node sees only the third, which receives two proposals.
OVERLAP = replace(
    BOOTSTRAP,
    hidden=((0, 3), (1, 3)),
    hidden_until=5.0,
    early_fault_every=0.0,
    quality=LinkQuality(seconds=(0.02, 0.3)),
)
#: Commands arrive before the bootstrap is committed.
EARLY = replace(BOOTSTRAP, submit_every=0.02)
#: Separately bootstrapped clusters meet and merge.
MERGE = Scenario(
    nodes=(*THREE, NodePlan()),
    expect=1,
    seconds=9.0,
    fault_every=2.0,
    faults={"crash": 2, "connection reset": 2, "isolate leader": 1},
    hidden=((0, 2), (0, 3), (1, 2), (1, 3)),
    hidden_until=2.0,
    submit_every=0.0,
)
#: The same, with the first command arriving as they meet.
MERGE_UNDER_LOAD = replace(MERGE, submit_every=0.04, submit_from=2.0)
#: Leader changes while the logs are compacted, so that isolated and restarted nodes need snapshots.
COMPACTION = replace(CHURN, snapshot_every=5, tail_entries=4)
#: Stores fail a sync and lose entries, while members join and leave.
UNTRUSTED = replace(
    CHURN,
    seconds=8.0,
    fault_every=0.5,
    message_bytes=100,
    window=1,
    faults={"failed sync": 6, "power loss": 1, "slow disk": 2, "join": 2, "leave": 2},
)
#: Stores are reopened without entries that their processes have applied.
LOST_ENTRIES = replace(CHURN, seconds=6.0, faults={"lost applied entry": 2, "reopen": 1})
#: A restored cluster gets commands before its members have joined.
RESTORED = replace(
    CHURN,
    nodes=(NodePlan(), NodePlan(joins_at=1.0), NodePlan(joins_at=2.0)),
    seconds=5.0,
    restored=True,
)
