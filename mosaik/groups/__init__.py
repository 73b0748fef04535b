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
membership changes. `When` waits for changes of state. `Tasks` and `Timers` administer the tasks and timers
of a `Machine`.

This package has only the objects that an application uses. `mosaik.replica` runs a group, and
`mosaik.services` watches, serves and operates it.
"""

from typing import TYPE_CHECKING, Any

from mosaik._util.lazy import import_lazily

if TYPE_CHECKING:
    from mosaik.groups.builder import KeyStage, MachineStage, StorageStage
    from mosaik.groups.group import Group
    from mosaik.groups.manager import Groups
    from mosaik.groups.when import When
    from mosaik.protocol.calls.results import AppliedRange, Consistency, Pending, QueryResultAt
    from mosaik.protocol.identity.config import (
        ConsensusConfig,
        ConsensusConfigBuilder,
        GroupConfig,
        LeadershipPreference,
        Normal,
        Observer,
        Reluctant,
    )
    from mosaik.protocol.identity.credential import Credential
    from mosaik.protocol.identity.key import GroupKey
    from mosaik.protocol.operators.tasks import Tasks
    from mosaik.protocol.operators.timers import Timers
    from mosaik.protocol.reports.activity import ActivityReport, Counters, EventReport, Histogram
    from mosaik.protocol.reports.backup import (
        BackupPurgeReport,
        BackupReport,
        RestorableRange,
    )
    from mosaik.protocol.reports.expiries import ExpiryReport
    from mosaik.protocol.reports.group import (
        AttributeSize,
        GroupReport,
        LogReport,
        MemberReport,
        Problem,
        SnapshotReport,
        TransferReport,
    )
    from mosaik.protocol.reports.limits import LimitReport
    from mosaik.protocol.reports.operations import TimerReport
    from mosaik.protocol.reports.purge import MemberPurgeReport, PurgeReport
    from mosaik.protocol.reports.resources import ResourceReport
    from mosaik.protocol.reports.sweeps import SweepReport
    from mosaik.protocol.reports.tasks import (
        TaskCounts,
        TaskFunctionReport,
        TaskReport,
    )
    from mosaik.replica.bonds.interface import Bond, Bonds, BondTermination
    from mosaik.replica.snapshots.policy import SnapshotPolicy
    from mosaik.state_machine.noop import NoOp
    from mosaik.state_machine.protocol.call_health import CallReport
    from mosaik.state_machine.protocol.state_machine import StateMachine
    from mosaik.tickets.validator import TicketValidator

__all__ = [
    "ActivityReport",
    "AttributeSize",
    "ExpiryReport",
    "ResourceReport",
    "Counters",
    "EventReport",
    "Histogram",
    "Problem",
    "AppliedRange",
    "Bond",
    "BondTermination",
    "Bonds",
    "ConsensusConfig",
    "ConsensusConfigBuilder",
    "Consistency",
    "Credential",
    "Group",
    "GroupConfig",
    "GroupKey",
    "GroupReport",
    "Groups",
    "KeyStage",
    "LeadershipPreference",
    "LimitReport",
    "LogReport",
    "MachineStage",
    "MemberReport",
    "NoOp",
    "Normal",
    "Observer",
    "Pending",
    "Reluctant",
    "MemberPurgeReport",
    "PurgeReport",
    "QueryResultAt",
    "SnapshotPolicy",
    "SnapshotReport",
    "StateMachine",
    "StorageStage",
    "SweepReport",
    "CallReport",
    "BackupPurgeReport",
    "BackupReport",
    "RestorableRange",
    "TaskCounts",
    "TaskFunctionReport",
    "TaskReport",
    "Tasks",
    "TicketValidator",
    "TimerReport",
    "Timers",
    "TransferReport",
    "When",
]

#: The names are imported on first use, so that a client does not load consensus and storage.
_HOMES = {
    "ActivityReport": "mosaik.protocol.reports.activity",
    "AppliedRange": "mosaik.protocol.calls.results",
    "AttributeSize": "mosaik.protocol.reports.group",
    "BackupPurgeReport": "mosaik.protocol.reports.backup",
    "BackupReport": "mosaik.protocol.reports.backup",
    "Bond": "mosaik.replica.bonds.interface",
    "BondTermination": "mosaik.replica.bonds.interface",
    "Bonds": "mosaik.replica.bonds.interface",
    "CallReport": "mosaik.state_machine.protocol.call_health",
    "ConsensusConfig": "mosaik.protocol.identity.config",
    "ConsensusConfigBuilder": "mosaik.protocol.identity.config",
    "Consistency": "mosaik.protocol.calls.results",
    "Counters": "mosaik.protocol.reports.activity",
    "Credential": "mosaik.protocol.identity.credential",
    "EventReport": "mosaik.protocol.reports.activity",
    "ExpiryReport": "mosaik.protocol.reports.expiries",
    "ResourceReport": "mosaik.protocol.reports.resources",
    "Group": "mosaik.groups.group",
    "GroupConfig": "mosaik.protocol.identity.config",
    "GroupKey": "mosaik.protocol.identity.key",
    "GroupReport": "mosaik.protocol.reports.group",
    "Groups": "mosaik.groups.manager",
    "Histogram": "mosaik.protocol.reports.activity",
    "KeyStage": "mosaik.groups.builder",
    "LeadershipPreference": "mosaik.protocol.identity.config",
    "LimitReport": "mosaik.protocol.reports.limits",
    "LogReport": "mosaik.protocol.reports.group",
    "MachineStage": "mosaik.groups.builder",
    "MemberPurgeReport": "mosaik.protocol.reports.purge",
    "MemberReport": "mosaik.protocol.reports.group",
    "NoOp": "mosaik.state_machine.noop",
    "Normal": "mosaik.protocol.identity.config",
    "Observer": "mosaik.protocol.identity.config",
    "Pending": "mosaik.protocol.calls.results",
    "Problem": "mosaik.protocol.reports.group",
    "PurgeReport": "mosaik.protocol.reports.purge",
    "QueryResultAt": "mosaik.protocol.calls.results",
    "Reluctant": "mosaik.protocol.identity.config",
    "RestorableRange": "mosaik.protocol.reports.backup",
    "SnapshotPolicy": "mosaik.replica.snapshots.policy",
    "SnapshotReport": "mosaik.protocol.reports.group",
    "StateMachine": "mosaik.state_machine.protocol.state_machine",
    "StorageStage": "mosaik.groups.builder",
    "SweepReport": "mosaik.protocol.reports.sweeps",
    "TaskCounts": "mosaik.protocol.reports.tasks",
    "TaskFunctionReport": "mosaik.protocol.reports.tasks",
    "TaskReport": "mosaik.protocol.reports.tasks",
    "Tasks": "mosaik.protocol.operators.tasks",
    "TicketValidator": "mosaik.tickets.validator",
    "TimerReport": "mosaik.protocol.reports.operations",
    "Timers": "mosaik.protocol.operators.timers",
    "TransferReport": "mosaik.protocol.reports.group",
    "When": "mosaik.groups.when",
}

if not TYPE_CHECKING:  # Type checkers must report an unknown name.

    def __getattr__(name: str) -> Any:
        return import_lazily(__name__, _HOMES, name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
