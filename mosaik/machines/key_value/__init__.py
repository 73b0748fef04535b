"""The `KeyValue` machine, with its commands, queries and results."""

from mosaik.machines.key_value.machine import KeyValue
from mosaik.machines.key_value.requests import (
    Acquire,
    Condition,
    Delete,
    DeletePrefix,
    Get,
    GetClaim,
    GetLock,
    GetPage,
    GetRevision,
    Grant,
    LeaseIsAlive,
    Put,
    Renew,
    RevisionIs,
    Revoke,
    Transaction,
    ValueIs,
)
from mosaik.machines.key_value.results import Claim, Holder, Item, LockState, Page

__all__ = [
    "Acquire",
    "Claim",
    "Condition",
    "Delete",
    "DeletePrefix",
    "Get",
    "GetClaim",
    "GetLock",
    "GetPage",
    "GetRevision",
    "Grant",
    "Holder",
    "Item",
    "KeyValue",
    "LeaseIsAlive",
    "LockState",
    "Page",
    "Put",
    "Renew",
    "RevisionIs",
    "Revoke",
    "Transaction",
    "ValueIs",
]
