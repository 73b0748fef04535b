"""The objects behind the narrow types that applications get."""

from typing import Any

from mosaik import Group, Network
from mosaik.discovery.discovery import DiscoveryService
from mosaik.replica.bonds.bond import Bonds


def discovery_of(network: Network) -> DiscoveryService:
    return network._started().discovery


def bonds_of(group: Group[Any, Any, Any]) -> Bonds:
    bonds = group.bonds()
    assert isinstance(bonds, Bonds)
    return bonds
