"""The results of `KeyValue`'s commands and queries."""

from __future__ import annotations

import msgspec


class Item(msgspec.Struct, frozen=True, array_like=True, tag=True, gc=False):
    """A key with its value.

    Attributes:
        key: The key.
        value: The value.
        revision: The revision of the last put of this key.
        lease: The id of the lease whose end deletes the key, or 0. A key with a TTL has its own.
    """

    key: str
    value: bytes
    revision: int
    lease: int = 0


class Page(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """Consecutive items, all read at one revision.

    Attributes:
        items: The items in the order of their keys.
        revision: The store's revision at the time of the read.
        more: Whether further keys have the prefix. Pass the last key as ``after`` to read them.
    """

    items: tuple[Item, ...]
    revision: int
    more: bool


class Claim(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """A lease's place in the queue of a lock.

    `token` is the fencing token, or 0 while the lease waits. An event after `revision` announces the grant.
    """

    lease: int
    token: int
    revision: int


class Holder(msgspec.Struct, frozen=True, array_like=True):
    """The holder of a lock, or the winner of an election.

    Attributes:
        value: The value that it passed when it asked for the lock.
        token: Its fencing token.
    """

    value: bytes
    token: int


class LockState(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The state of a lock.

    Attributes:
        holder: The holder, or None if the lock is free.
        waiters: The number of leases that wait for the lock.
        revision: The store's revision at the time of the read.
    """

    holder: Holder | None
    waiters: int
    revision: int
