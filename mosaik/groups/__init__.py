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
membership changes. `When` waits for changes of state. `Tasks` and `Timers` administer those of a `Machine`.

Internal packages lie below this API: `runtime` drives the consensus core, `bonds` holds the
connections between members, and `clients` serves clients.
"""

from typing import TYPE_CHECKING, Any

from mosaik._util.lazy import import_lazily

if TYPE_CHECKING:
    from mosaik.groups.bonds.interface import Bond, Bonds, BondTermination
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
    from mosaik.groups.credential import Credential
    from mosaik.groups.group import Group
    from mosaik.groups.key import GroupKey
    from mosaik.groups.manager import Groups
    from mosaik.groups.results import AppliedRange, Consistency, Pending, QueryResultAt
    from mosaik.groups.runtime.backup_reports import (
        BackupPurgeReport,
        BackupReport,
        RestorableRange,
    )
    from mosaik.groups.runtime.machine.sweep_reports import SweepReport
    from mosaik.groups.runtime.machine.task_reports import (
        TaskCounts,
        TaskFunctionReport,
        TaskReport,
    )
    from mosaik.groups.runtime.purge.progress import MemberPurgeReport, PurgeReport
    from mosaik.groups.runtime.snapshots.policy import SnapshotPolicy
    from mosaik.groups.runtime.timers import TimerReport
    from mosaik.groups.status import (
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
    from mosaik.groups.tasks import Tasks
    from mosaik.groups.timers import Timers
    from mosaik.groups.when import When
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
    "ActivityReport": "mosaik.groups.status",
    "AppliedRange": "mosaik.groups.results",
    "AttributeSize": "mosaik.groups.status",
    "BackupPurgeReport": "mosaik.groups.runtime.backup_reports",
    "BackupReport": "mosaik.groups.runtime.backup_reports",
    "Bond": "mosaik.groups.bonds.interface",
    "BondTermination": "mosaik.groups.bonds.interface",
    "Bonds": "mosaik.groups.bonds.interface",
    "CallReport": "mosaik.state_machine.protocol.call_health",
    "ConsensusConfig": "mosaik.groups.config",
    "ConsensusConfigBuilder": "mosaik.groups.config",
    "Consistency": "mosaik.groups.results",
    "Counters": "mosaik.groups.status",
    "Credential": "mosaik.groups.credential",
    "EventReport": "mosaik.groups.status",
    "ExpiryReport": "mosaik.groups.status",
    "ResourceReport": "mosaik.groups.status",
    "Group": "mosaik.groups.group",
    "GroupConfig": "mosaik.groups.config",
    "GroupKey": "mosaik.groups.key",
    "GroupReport": "mosaik.groups.status",
    "Groups": "mosaik.groups.manager",
    "Histogram": "mosaik.groups.status",
    "KeyStage": "mosaik.groups.builder",
    "LeadershipPreference": "mosaik.groups.config",
    "LimitReport": "mosaik.groups.status",
    "LogReport": "mosaik.groups.status",
    "MachineStage": "mosaik.groups.builder",
    "MemberPurgeReport": "mosaik.groups.runtime.purge.progress",
    "MemberReport": "mosaik.groups.status",
    "Normal": "mosaik.groups.config",
    "Observer": "mosaik.groups.config",
    "Pending": "mosaik.groups.results",
    "Problem": "mosaik.groups.status",
    "PurgeReport": "mosaik.groups.runtime.purge.progress",
    "QueryResultAt": "mosaik.groups.results",
    "Reluctant": "mosaik.groups.config",
    "RestorableRange": "mosaik.groups.runtime.backup_reports",
    "SnapshotPolicy": "mosaik.groups.runtime.snapshots.policy",
    "SnapshotReport": "mosaik.groups.status",
    "StorageStage": "mosaik.groups.builder",
    "SweepReport": "mosaik.groups.runtime.machine.sweep_reports",
    "TaskCounts": "mosaik.groups.runtime.machine.task_reports",
    "TaskFunctionReport": "mosaik.groups.runtime.machine.task_reports",
    "TaskReport": "mosaik.groups.runtime.machine.task_reports",
    "Tasks": "mosaik.groups.tasks",
    "TicketValidator": "mosaik.tickets.validator",
    "TimerReport": "mosaik.groups.runtime.timers",
    "Timers": "mosaik.groups.timers",
    "TransferReport": "mosaik.groups.status",
    "When": "mosaik.groups.when",
}

if not TYPE_CHECKING:  # Type checkers must report an unknown name.

    def __getattr__(name: str) -> Any:
        return import_lazily(__name__, _HOMES, name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
