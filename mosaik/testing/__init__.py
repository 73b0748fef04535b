"""Tools for testing applications that use mosaik, including their crash recovery.

- `MachineHarness` runs a state machine in a unit test, without a network.
- `MemoryGroup` gives a real group of one member, for a test of a web handler.
- `check_machine` searches for a sequence of commands that breaks a `Machine` or a `StateMachine`.
- `Cluster` runs real node processes that a test can kill, pause, partition and give failing disks.
  The pytest fixture `cluster` provides one. `Cluster.faults` injects random faults, and
  `Cluster.assert_consistent` checks the outcome.
- `postgres_server` and `ContainerServer` give a database server that a test can kill and restart.
- `Recorder` records client operations, and `assert_nothing_lost` and `assert_replicas_agree` check
  the replicas afterwards.
- `assert_snapshot_equivalent` checks a state machine's `snapshot` and `restore`.
- `mosaik.testing.linearizability` checks a recorded history.
- `mosaik.testing.faults` wraps a store to inject disk faults.
- `mosaik.testing.storage` is the conformance kit for storage backends.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from mosaik._util.lazy import import_lazily

if TYPE_CHECKING:
    from mosaik._system.ports import free_ports
    from mosaik.testing.checks.agreement import ReplicasDiffer, assert_replicas_agree
    from mosaik.testing.checks.durability import AcknowledgedCommandLost, assert_nothing_lost
    from mosaik.testing.checks.snapshots import SnapshotDiffers, assert_snapshot_equivalent
    from mosaik.testing.harness import MachineHarness, StateChanged
    from mosaik.testing.machines.check import check_machine
    from mosaik.testing.machines.tasks import HarnessTask, HarnessTasks
    from mosaik.testing.memory_group import MemoryGroup
    from mosaik.testing.offline import StoredLog, read_log
    from mosaik.testing.processes.cluster import Cluster
    from mosaik.testing.processes.node import ClusterNode, NodeDisk, NodeResult
    from mosaik.testing.processes.process import (
        NotRunning,
        Process,
        ProcessEnded,
        ProcessEvent,
        RequestFailed,
    )
    from mosaik.testing.processes.random_faults import Faults, VacuousRun
    from mosaik.testing.recorder import AcknowledgedCommand, Recorder
    from mosaik.testing.servers.container import ContainerServer
    from mosaik.testing.servers.postgres import postgres_server
    from mosaik.testing.servers.server import DatabaseServer

__all__ = [
    "AcknowledgedCommand",
    "AcknowledgedCommandLost",
    "Cluster",
    "ClusterNode",
    "ContainerServer",
    "DatabaseServer",
    "Faults",
    "HarnessTask",
    "HarnessTasks",
    "MachineHarness",
    "MemoryGroup",
    "NodeDisk",
    "NodeResult",
    "NotRunning",
    "Process",
    "ProcessEnded",
    "ProcessEvent",
    "Recorder",
    "ReplicasDiffer",
    "RequestFailed",
    "SnapshotDiffers",
    "StateChanged",
    "StoredLog",
    "VacuousRun",
    "assert_nothing_lost",
    "assert_replicas_agree",
    "assert_snapshot_equivalent",
    "check_machine",
    "free_ports",
    "postgres_server",
    "read_log",
]

#: A unit test needs only the harness, and should not wait for consensus and TLS to be imported.
_HOMES = {
    "AcknowledgedCommand": "mosaik.testing.recorder",
    "AcknowledgedCommandLost": "mosaik.testing.checks.durability",
    "Cluster": "mosaik.testing.processes.cluster",
    "ClusterNode": "mosaik.testing.processes.node",
    "ContainerServer": "mosaik.testing.servers.container",
    "DatabaseServer": "mosaik.testing.servers.server",
    "Faults": "mosaik.testing.processes.random_faults",
    "HarnessTask": "mosaik.testing.machines.tasks",
    "HarnessTasks": "mosaik.testing.machines.tasks",
    "MachineHarness": "mosaik.testing.harness",
    "MemoryGroup": "mosaik.testing.memory_group",
    "NodeDisk": "mosaik.testing.processes.node",
    "NodeResult": "mosaik.testing.processes.node",
    "NotRunning": "mosaik.testing.processes.process",
    "Process": "mosaik.testing.processes.process",
    "ProcessEnded": "mosaik.testing.processes.process",
    "ProcessEvent": "mosaik.testing.processes.process",
    "Recorder": "mosaik.testing.recorder",
    "ReplicasDiffer": "mosaik.testing.checks.agreement",
    "RequestFailed": "mosaik.testing.processes.process",
    "SnapshotDiffers": "mosaik.testing.checks.snapshots",
    "StateChanged": "mosaik.testing.harness",
    "StoredLog": "mosaik.testing.offline",
    "VacuousRun": "mosaik.testing.processes.random_faults",
    "assert_nothing_lost": "mosaik.testing.checks.durability",
    "assert_replicas_agree": "mosaik.testing.checks.agreement",
    "assert_snapshot_equivalent": "mosaik.testing.checks.snapshots",
    "check_machine": "mosaik.testing.machines.check",
    "free_ports": "mosaik._system.ports",
    "postgres_server": "mosaik.testing.servers.postgres",
    "read_log": "mosaik.testing.offline",
}

if not TYPE_CHECKING:  # Type checkers must report an unknown name.

    def __getattr__(name: str) -> Any:
        if name in ("faults", "linearizability"):
            return import_module(f"{__name__}.{name}")
        return import_lazily(__name__, _HOMES, name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
