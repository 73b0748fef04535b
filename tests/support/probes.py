"""Look inside a replica or a client. No other module of the tests reads a handle's private ``_running``.

A path that several tests follow gets a function here, so that a move in the library changes one line.
"""

from typing import Any

from mosaik import Client, Group, Network
from mosaik.client.dispatch.dispatcher import Dispatcher
from mosaik.client.router import Router
from mosaik.consensus.effects import View
from mosaik.discovery.discovery import DiscoveryService
from mosaik.groups import GroupReport
from mosaik.primitives.ids import PeerId
from mosaik.protocol.reports.activity import Counters
from mosaik.replica.apply.applier import Applier
from mosaik.replica.apply.host import MachineHost
from mosaik.replica.bonds.bond import Bonds
from mosaik.replica.bonds.mesh import Mesh
from mosaik.replica.driver import Driver
from mosaik.replica.lifecycle import RunningGroup
from mosaik.replica.port import CorePort
from mosaik.replica.requests.owner import Requests
from mosaik.replica.snapshots.manager import SnapshotManager
from mosaik.services.status.build import build_report


def replica_of(group: Group[Any, Any, Any]) -> RunningGroup:
    return group._running


def applier_of(group: Group[Any, Any, Any]) -> Applier:
    return group._running.host.applier


def counters_of(group: Group[Any, Any, Any]) -> Counters:
    return group._running.activity.counters


def peer_of(group: Group[Any, Any, Any]) -> PeerId:
    return group._running.node.peer


def machine_host_of(group: Group[Any, Any, Any]) -> MachineHost:
    return group._running.host


def view_of(group: Group[Any, Any, Any]) -> View | None:
    return group._running.view


def mesh_of(group: Group[Any, Any, Any]) -> Mesh:
    return group._running.mesh


def driver_of(group: Group[Any, Any, Any]) -> Driver:
    return group._running._driver


def requests_of(group: Group[Any, Any, Any]) -> Requests:
    return group._running.requests


def snapshots_of(group: Group[Any, Any, Any]) -> SnapshotManager:
    return group._running.snapshots


def port_of(group: Group[Any, Any, Any]) -> CorePort:
    return group._running.port


def report_of(group: Group[Any, Any, Any]) -> GroupReport:
    """Return what this member knows now, without asking its peers."""
    return build_report(group._running)


def discovery_of(network: Network) -> DiscoveryService:
    return network._started().discovery


def bonds_of(group: Group[Any, Any, Any]) -> Bonds:
    bonds = group.bonds()
    assert isinstance(bonds, Bonds)
    return bonds


def dispatcher_of(client: Client[Any, Any, Any]) -> Dispatcher:
    assert client._running is not None, "the client has not been used"
    return client._running[1]


def router_of(client: Client[Any, Any, Any]) -> Router:
    assert client._running is not None, "the client has not been used"
    return client._running[2]
