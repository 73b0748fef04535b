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
    from mosaik.groups.tasks import Tasks
    from mosaik.groups.timers import Timers
    from mosaik.groups.when import When
    from mosaik.replica.apply.sweep_reports import SweepReport
    from mosaik.replica.apply.task_reports import (
        TaskCounts,
        TaskFunctionReport,
        TaskReport,
    )
    from mosaik.replica.bonds.interface import Bond, Bonds, BondTermination
    from mosaik.replica.calls.results import AppliedRange, Consistency, Pending, QueryResultAt
    from mosaik.replica.identity.config import (
        ConsensusConfig,
        ConsensusConfigBuilder,
        GroupConfig,
        LeadershipPreference,
        Normal,
        Observer,
        Reluctant,
    )
    from mosaik.replica.identity.credential import Credential
    from mosaik.replica.identity.key import GroupKey
    from mosaik.replica.snapshots.policy import SnapshotPolicy
    from mosaik.services.backup.reports import (
        BackupPurgeReport,
        BackupReport,
        RestorableRange,
    )
    from mosaik.services.operations.reports import TimerReport
    from mosaik.services.purge.reports import MemberPurgeReport, PurgeReport
    from mosaik.services.status import (
        ActivityReport,
        AttributeSize,
        Counters,
        EventReport,
        ExpiryReport,
        GroupReport,
        Histogram,
        LimitReport,
        LogReport,
        MemberReport,
        Problem,
        ResourceReport,
        SnapshotReport,
        TransferReport,
    )
    from mosaik.state_machine.protocol.call_health import CallReport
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
    "Normal",
    "Observer",
    "Pending",
    "Reluctant",
    "MemberPurgeReport",
    "PurgeReport",
    "QueryResultAt",
    "SnapshotPolicy",
    "SnapshotReport",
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
    "ActivityReport": "mosaik.services.status",
    "AppliedRange": "mosaik.replica.calls.results",
    "AttributeSize": "mosaik.services.status",
    "BackupPurgeReport": "mosaik.services.backup.reports",
    "BackupReport": "mosaik.services.backup.reports",
    "Bond": "mosaik.replica.bonds.interface",
    "BondTermination": "mosaik.replica.bonds.interface",
    "Bonds": "mosaik.replica.bonds.interface",
    "CallReport": "mosaik.state_machine.protocol.call_health",
    "ConsensusConfig": "mosaik.replica.identity.config",
    "ConsensusConfigBuilder": "mosaik.replica.identity.config",
    "Consistency": "mosaik.replica.calls.results",
    "Counters": "mosaik.services.status",
    "Credential": "mosaik.replica.identity.credential",
    "EventReport": "mosaik.services.status",
    "ExpiryReport": "mosaik.services.status",
    "ResourceReport": "mosaik.services.status",
    "Group": "mosaik.groups.group",
    "GroupConfig": "mosaik.replica.identity.config",
    "GroupKey": "mosaik.replica.identity.key",
    "GroupReport": "mosaik.services.status",
    "Groups": "mosaik.groups.manager",
    "Histogram": "mosaik.services.status",
    "KeyStage": "mosaik.groups.builder",
    "LeadershipPreference": "mosaik.replica.identity.config",
    "LimitReport": "mosaik.services.status",
    "LogReport": "mosaik.services.status",
    "MachineStage": "mosaik.groups.builder",
    "MemberPurgeReport": "mosaik.services.purge.reports",
    "MemberReport": "mosaik.services.status",
    "Normal": "mosaik.replica.identity.config",
    "Observer": "mosaik.replica.identity.config",
    "Pending": "mosaik.replica.calls.results",
    "Problem": "mosaik.services.status",
    "PurgeReport": "mosaik.services.purge.reports",
    "QueryResultAt": "mosaik.replica.calls.results",
    "Reluctant": "mosaik.replica.identity.config",
    "RestorableRange": "mosaik.services.backup.reports",
    "SnapshotPolicy": "mosaik.replica.snapshots.policy",
    "SnapshotReport": "mosaik.services.status",
    "StorageStage": "mosaik.groups.builder",
    "SweepReport": "mosaik.replica.apply.sweep_reports",
    "TaskCounts": "mosaik.replica.apply.task_reports",
    "TaskFunctionReport": "mosaik.replica.apply.task_reports",
    "TaskReport": "mosaik.replica.apply.task_reports",
    "Tasks": "mosaik.groups.tasks",
    "TicketValidator": "mosaik.tickets.validator",
    "TimerReport": "mosaik.services.operations.reports",
    "Timers": "mosaik.groups.timers",
    "TransferReport": "mosaik.services.status",
    "When": "mosaik.groups.when",
}

if not TYPE_CHECKING:  # Type checkers must report an unknown name.

    def __getattr__(name: str) -> Any:
        return import_lazily(__name__, _HOMES, name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
