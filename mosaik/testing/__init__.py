"""What a test of an application on mosaik needs: real processes to kill, and closed stores to read."""

from __future__ import annotations

from mosaik.testing.checks.agreement import ReplicasDiffer, assert_replicas_agree
from mosaik.testing.checks.durability import AcknowledgedLost, assert_nothing_lost
from mosaik.testing.offline import read_log
from mosaik.testing.processes.cluster import Cluster
from mosaik.testing.processes.container import Container, containers
from mosaik.testing.processes.fault_injection import NodeDisk
from mosaik.testing.processes.namespaces import Host, Hosts
from mosaik.testing.processes.node import ClusterNode
from mosaik.testing.processes.ports import free_ports
from mosaik.testing.processes.process import Event, NotRunning, Process, ProcessEnded, RequestFailed
from mosaik.testing.recorder import Acknowledged, Recorder

__all__ = [
    "Acknowledged",
    "AcknowledgedLost",
    "Cluster",
    "ClusterNode",
    "Container",
    "Event",
    "Host",
    "Hosts",
    "NodeDisk",
    "NotRunning",
    "Process",
    "ProcessEnded",
    "Recorder",
    "ReplicasDiffer",
    "RequestFailed",
    "assert_nothing_lost",
    "assert_replicas_agree",
    "containers",
    "free_ports",
    "read_log",
]
