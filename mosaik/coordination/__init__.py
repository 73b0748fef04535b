"""Handles for a `KeyValue` group: keys, leases, locks, elections and watches.

Each handle takes a `Client` or a `Group`.
"""

from mosaik.coordination.election import Election
from mosaik.coordination.kv import KV
from mosaik.coordination.lease import Lease
from mosaik.coordination.lock import Lock, LockLease
from mosaik.coordination.target import Target
from mosaik.coordination.watching import Watch, watch
from mosaik.machines.events import Event
from mosaik.machines.key_value import (
    Delete,
    Holder,
    Item,
    LeaseIsAlive,
    LockState,
    Page,
    Put,
    RevisionIs,
    ValueIs,
)

__all__ = [
    "KV",
    "Delete",
    "Election",
    "Event",
    "Holder",
    "Item",
    "Lease",
    "LeaseIsAlive",
    "Lock",
    "LockLease",
    "LockState",
    "Page",
    "Put",
    "RevisionIs",
    "Target",
    "ValueIs",
    "Watch",
    "watch",
]
