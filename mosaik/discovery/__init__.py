"""Peer discovery: the nodes of a network gossip signed entries that describe them.

An entry lists a node's addresses, groups, tags and tickets. Each node holds the entries of all
peers in its `Catalog`, and exchanges updates with a few neighbours. `Discovery` is the entry point.
"""

from mosaik.discovery.catalog import Catalog
from mosaik.discovery.config import DiscoveryConfig
from mosaik.discovery.dialer import BootstrapStatus
from mosaik.discovery.events import Events, PeerDeparted, PeerDiscovered, PeerEvent, PeerUpdated
from mosaik.discovery.interface import Discovery

__all__ = [
    "BootstrapStatus",
    "Catalog",
    "Discovery",
    "DiscoveryConfig",
    "PeerEvent",
    "Events",
    "PeerDeparted",
    "PeerDiscovered",
    "PeerUpdated",
]
