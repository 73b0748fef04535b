"""Handles for a `KeyValue` group: keys, leases, locks, elections and watches.

Each handle takes a `Client` or a `Group`.
"""

from mosaik.coordination.conditions import Key
from mosaik.coordination.election import Election
from mosaik.coordination.kv import KV
from mosaik.coordination.lease import Lease
from mosaik.coordination.lock import Lock, LockLease
from mosaik.coordination.target import Target
from mosaik.coordination.watching import Watch, watch
from mosaik.machines.key_value import (
    Delete,
    Holder,
    Item,
    KeyValueRejected,
    LeaseInfo,
    LeaseIsAlive,
    LockState,
    Outcome,
    Page,
    Put,
    Range,
    Transaction,
    Usage,
    key_from_bytes,
    key_to_bytes,
)
from mosaik.state_machine.protocol.events import Event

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
    "Target",
    "Key",
    "KeyValueRejected",
    "LeaseInfo",
    "Outcome",
    "Range",
    "Transaction",
    "Usage",
    "key_from_bytes",
    "key_to_bytes",
    "Watch",
    "watch",
]
