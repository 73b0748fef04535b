"""Raft groups: the API for joining a group, replicating commands and querying the result.

A group is a set of nodes that replicate one state machine. Nodes that join with the same key, state
machine, consensus parameters and ticket validators form the same group.

```python
async with network.groups().with_key(key).with_state_machine(Counter()).join() as group:
    await group.when().online()
    applied = await group.execute(Counter.Increment(1))
    value = await group.query(Counter.Value())
```

`Groups` and the builder stages join a group. `Group` is the handle for commands, queries and
membership changes. `Session` adds exactly-once commands, and `When` waits for changes of state.

Two internal packages lie below this API: `runtime` drives the consensus core, and `bonds` holds the
connections between members.
"""

from mosaik.groups.bonds.bond import Bond, Bonds, BondTermination
from mosaik.groups.builder import KeyStage, MachineStage, StorageStage
from mosaik.groups.config import (
    ConsensusConfig,
    ConsensusConfigBuilder,
    GroupConfig,
    LeadershipPreference,
    Normal,
    Observer,
    Reluctant,
)
from mosaik.groups.group import Group
from mosaik.groups.key import GroupKey
from mosaik.groups.manager import Groups
from mosaik.groups.results import AppliedRange, Consistency, Pending
from mosaik.groups.runtime.snapshots.policy import SnapshotPolicy
from mosaik.groups.session import Session
from mosaik.groups.status import (
    GroupReport,
    LogReport,
    MemberReport,
    SnapshotReport,
    TransferReport,
)
from mosaik.groups.when import When
from mosaik.tickets.validator import TicketValidator

__all__ = [
    "AppliedRange",
    "Bond",
    "BondTermination",
    "Bonds",
    "ConsensusConfig",
    "ConsensusConfigBuilder",
    "Consistency",
    "Group",
    "GroupConfig",
    "GroupKey",
    "GroupReport",
    "Groups",
    "KeyStage",
    "LeadershipPreference",
    "LogReport",
    "MachineStage",
    "MemberReport",
    "Normal",
    "Observer",
    "Pending",
    "Reluctant",
    "Session",
    "SnapshotPolicy",
    "SnapshotReport",
    "StorageStage",
    "TicketValidator",
    "TransferReport",
    "When",
]
