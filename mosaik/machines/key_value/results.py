"""The result types of the `KeyValue` store, and the error with which it refuses a request."""

from typing import Literal

import msgspec

from mosaik.errors import InvalidRequest
from mosaik.machines.key_value.ranges import Page
from mosaik.state_machine.protocol.events import Item

type Reason = Literal[
    "compacted",
    "future_revision",
    "lease_not_found",
    "lease_exists",
    "key_not_found",
    "quota",
    "importing",
]


class KeyValueRejected(InvalidRequest):
    """A `KeyValue` store refused a request. Nothing was changed.

    Attributes:
        reason: ``"compacted"`` or ``"future_revision"`` for a revision that cannot be read,
            ``"lease_not_found"``, ``"lease_exists"``, ``"key_not_found"``, ``"quota"``, or ``"importing"``
            while an import is unfinished.
    """

    def __init__(self, reason: Reason, message: str) -> None:
        super().__init__(message)
        self.reason = reason


class Outcome(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The result of a transaction. It is true if the conditions held.

    Attributes:
        succeeded: Whether all conditions held.
        revision: The store's revision afterwards.
        results: A `Page` for each operation of the branch that ran, or an `Outcome` if it is nested.
    """

    succeeded: bool
    revision: int
    results: tuple[Page | Outcome, ...]

    def __bool__(self) -> bool:
        return self.succeeded

    def get(self, key: str) -> Item | None:
        """Return the first item with this key in the results, or None."""
        for result in self.results:
            items = [result.get(key)] if isinstance(result, Outcome) else result.items
            if found := next((item for item in items if item and item.key == key), None):
                return found
        return None


class Usage(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The size of a store, and the extent of its history.

    Attributes:
        revision: The store's revision.
        keys: The number of keys.
        size: The bytes of its keys, values and leases, with an estimate of the overhead of each.
        quota: The size from which it refuses to grow, or 0 for no limit.
        compacted: The revision of the last compaction, or -1.
        oldest: The lowest revision whose events, and all later events, are still kept.
        history_bytes: The bytes of events that the history keeps, at the current size of the store.
        history_events: The number of events that it keeps, unless they exceed those bytes.
    """

    revision: int
    keys: int
    size: int
    quota: int
    compacted: int
    oldest: int
    history_bytes: int = 0
    history_events: int = 0

    @property
    def is_full(self) -> bool:
        """True if the store refuses to grow."""
        return 0 < self.quota <= self.size


class LeaseInfo(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The state of a lease.

    Attributes:
        id: Its id.
        ttl: Its time to live in seconds.
        remaining: The TTL less the log time since the last renewal, or 0. It is an estimate: the lease
            lasts longer if the group had no leader meanwhile.
        keys: The keys that its end deletes, if they were asked for.
        more: Whether it has further keys.
    """

    id: int
    ttl: float
    remaining: float
    keys: tuple[str, ...]
    more: bool


class LeaseIds(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """One page of the ids of the leases in ascending order, and whether there are more."""

    ids: tuple[int, ...]
    more: bool


class Claim(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """Says whether a lease holds the lock that it asked for, or still waits in the lock's queue.

    `token` is the fencing token, or 0 while the lease waits. A waiter learns that it has the lock by watching
    the events after `revision`.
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


class LeaseRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The stored state of one lease.

    Attributes:
        id: Its id. Generated ids increase and are never reused.
        ttl: Its time to live in seconds.
        renewed: The log index of its grant or last renewal.
        renewed_ms: The log time of that entry.
        is_private: True if it implements the TTL of one key, and ends when that key changes.
        lock: The name of the lock that it holds or waits for, if any.
        value: What the lock's observers see while it holds the lock.
        token: Its fencing token, or 0 unless it holds the lock.
        since: The leases' clock, in seconds, at the first checkpoint that covered the last renewal,
            or None.
        owner, nonce: The values that were passed to the `Acquire` which created the lease.
        is_inherited: True if an earlier cluster granted it.
        caller: The name of the credential that created it, or empty.
    """

    id: int
    ttl: float
    renewed: int
    renewed_ms: int
    is_private: bool = False
    lock: str = ""
    value: bytes = b""
    token: int = 0
    since: float | None = None
    owner: str = ""
    nonce: int = 0
    is_inherited: bool = False
    caller: str = ""


class Claimants(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """One page of lock holders and waiters, by lock name and then in queue order.

    An empty page is the end.
    """

    items: tuple[LeaseRecord, ...]
