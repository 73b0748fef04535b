"""Authenticated, framed connections between nodes.

A `Transport` dials and accepts `Link`s. `TlsTransport` is the default, and `MemoryTransport`
connects nodes within one process for tests. `Identity` holds the key that authenticates a node.
"""

from mosaik.transport.contract import CloseReason, Link, Transport
from mosaik.transport.identity import Identity
from mosaik.transport.memory import MemoryHub, MemoryTransport
from mosaik.transport.tls import TlsTransport

__all__ = [
    "CloseReason",
    "Identity",
    "Link",
    "MemoryHub",
    "MemoryTransport",
    "TlsTransport",
    "Transport",
]
