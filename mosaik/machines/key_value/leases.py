"""The replicated state of leases and of the locks that they hold.

Theory of operation
-------------------
A lease ends only when a `Revoke` or a valid `Expire` is applied, so all members agree on the log
position of its end. Neither a wall clock nor the log time takes part. The rules:

1. A renewal is a command, so a quorum has stored it before the holder learns of it.
2. The leader starts a lease's timer when it applies the grant or a renewal, which is after the
   holder sent it. See `Timers`.
3. An `Expire` names the last renewal that the leader had applied. It is void if another renewal
   precedes it in the log.
4. An `Expire` names the term in which the TTL was measured. It is void in an entry of another term.
   That happens if a deposed leader forwards it to its successor.
5. A new leader deducts from each TTL only what checkpoints have counted. A `Checkpoint` advances one
   clock for all leases, so its size does not depend on their number. Each leader continues that clock
   from the last checkpoint, so it stands still without a leader.
6. A checkpoint names the renewals that the leader had applied when it read the clock, and its term. A
   renewal counts from the first checkpoint that names it. In another term, a checkpoint is void.

So a lease lasts at least its TTL, on the leaders' clocks, from the sending of each confirmed renewal.

A new cluster skips a pseudo-random number of ids, so whatever the clocks say, it does not repeat those
that a predecessor granted after the backup. A lease from the backup is not alive: it cannot be renewed, used
or revoked. It keeps its keys and its place in a queue until its timer fires, because a holder that has not
reached the new cluster still trusts it. That holder may have renewed it after the backup, so its TTL starts
again.

A client may choose an id, but never one that the store has generated, even if that lease has ended, nor
one that it is about to generate. So a late request for an ended lease cannot reach a generated one, and
the holder of a generated id cannot renew, use or revoke a lease that is not its own.

A lock is a queue of leases, and the first one holds it. Each grant is an event whose revision is
the fencing token. The event's key names the lease, so a handoff wakes only the next waiter.
"""

from collections import OrderedDict
from heapq import nsmallest
from itertools import dropwhile
from math import inf
from typing import Any, Final

from msgspec.structs import replace

from mosaik.machines.key_value.limits import MAX_PAGE_ITEMS
from mosaik.machines.key_value.requests import Acquire, Checkpoint, Expire, ImportedLease
from mosaik.machines.key_value.results import (
    Claim,
    Claimants,
    Holder,
    KeyValueRejected,
    LeaseIds,
    LeaseRecord,
    LockState,
)
from mosaik.primitives.ids import Digest
from mosaik.primitives.position import Cursor
from mosaik.state_machine.protocol.events import INTERNAL, MAX_PAGE_BYTES, Event, EventHistory
from mosaik.state_machine.protocol.state_machine import ApplyContext
from mosaik.state_machine.protocol.timers import Timers

#: About the bytes of memory that a lease takes besides its strings.
LEASE_OVERHEAD: Final = 400
#: Stands for the caller of an imported lease, which is unknown.
IMPORTED: Final = INTERNAL
#: The next ids that the store will generate. No client can choose them.
_RESERVED_IDS: Final = 1 << 32


def lock_prefix(name: str) -> str:
    """Return the key prefix of the events that announce each new holder of a lock.

    The value of such an event is the value that the new holder passed, or None if the lock became free.
    """
    return f"{INTERNAL}{name}{INTERNAL}"


def grant_key(name: str, lease: int) -> str:
    """Return the key of the event which announces that the lease now holds the lock ``name``."""
    return f"{lock_prefix(name)}{lease}"


def _size_of(record: LeaseRecord) -> int:
    return LEASE_OVERHEAD + len(record.lock) + len(record.value) + len(record.owner)


class LeaseTable:
    """Holds the leases of a key-value store, and for each lock the queue of leases that want it.

    Each change of a lock's holder is recorded as an event in `history`. `records` is in the order in which
    the leases were created, and `timers` has one expiry timer per lease id. All generated ids are from
    `first_id` to `last_id`. `size` is the bytes that count towards the store's quota.
    """

    def __init__(self, history: EventHistory) -> None:
        self._history: Final = history
        self.records: Final[dict[int, LeaseRecord]] = {}
        self.by_nonce: Final[dict[int, int]] = {}
        self.first_id = self.last_id = self.size = 0
        self.timers: Final = Timers(self._expiry, Checkpoint, self._elapsed)
        #: The leases whose `since` is None.
        self._uncounted: set[int] = set()
        #: The seconds that each imported lease had used before its import. The replicated clock may
        #: be far behind the leader's reading, so only a checkpoint can turn these seconds into a
        #: `since`.
        self.spent: Final[dict[int, float]] = {}
        self._queues: Final[dict[str, OrderedDict[int, None]]] = {}

    def clear(self) -> None:
        self.first_id = self.last_id = self.size = 0
        self.records.clear()
        self.by_nonce.clear()
        self.timers.clear()
        self._uncounted.clear()
        self.spent.clear()
        self._queues.clear()

    def start_cluster(self, time_ms: int, checksum: int) -> None:
        """Invalidate all leases when the group starts again as a new cluster, as after a restore.

        The leases are marked as inherited: they can no longer be renewed, and end when their timers fire. A
        pseudo-random number of ids is skipped, so that no id of the earlier cluster is given out again.
        ``time_ms`` and ``checksum`` are the timestamp and the checksum of the new cluster's first log entry.
        """
        # With 48 bits, ids stay exact as JSON numbers.
        self.last_id += int.from_bytes(Digest(f"{time_ms}/{checksum}")[:6])
        self.spent.clear()
        for record in self.records.values():
            self._start(replace(record, since=None, renewed_ms=time_ms, is_inherited=True))

    def _start(self, record: LeaseRecord) -> None:
        self.records[record.id] = record
        if record.since is None:
            self._uncounted.add(record.id)
        self.timers.start(record.id, record.ttl)

    def add(self, record: LeaseRecord) -> None:
        """Add a lease and start its timer."""
        self.size += _size_of(record)
        self._start(record)
        if record.nonce:
            self.by_nonce[record.nonce] = record.id
        if record.lock:
            self._queues.setdefault(record.lock, OrderedDict())[record.id] = None

    def grant(self, ttl: float, at: ApplyContext, id: int = 0, **fields: Any) -> int:
        """Create a lease while the log entry ``at`` is applied, and return its id.

        If ``id`` is 0, generate an id. ``fields`` are further fields of the `LeaseRecord`.
        """
        if not id:
            self.last_id += 1
            while self.last_id in self.records:
                self.last_id += 1
            id, self.first_id = self.last_id, self.first_id or self.last_id
        elif id in self.records or 0 < self.first_id <= id <= self.last_id + _RESERVED_IDS:
            raise KeyValueRejected("lease_exists", f"the lease id {id} is taken; choose another")
        index, caller = int(at.cursor.index), at.caller or ""
        self.add(LeaseRecord(id, float(ttl), index, at.time_ms, caller=caller, **fields))
        return id

    def adopt(self, lease: ImportedLease, at: ApplyContext) -> None:
        """Start a lease that was imported from another store, with the time that it had left there.

        ``at`` describes the log entry that is being applied.
        """
        spent = self.spent[lease.id] = float(lease.ttl - lease.remaining)
        index, renewed_ms = int(at.cursor.index), at.time_ms - int(spent * 1000)
        self.add(LeaseRecord(lease.id, float(lease.ttl), index, renewed_ms, caller=IMPORTED))

    def is_alive(self, id: int) -> bool:
        """Return True if the lease exists and a client may use it.

        A client cannot use the internal lease that implements one key's time to live, nor a lease from before
        the group started again as a new cluster.
        """
        record = self.records.get(id)
        return record is not None and not record.is_private and not record.is_inherited

    def renew(self, id: int, at: ApplyContext) -> float:
        """Restart a lease's time to live (TTL), and return the TTL in seconds, or 0 if the lease has ended.

        ``at`` describes the log entry that is being applied.
        """
        if not self.is_alive(id):
            return 0.0
        self.spent.pop(id, None)
        record, index = self.records[id], int(at.cursor.index)
        self._start(replace(record, renewed=index, renewed_ms=at.time_ms, since=None))
        return record.ttl

    def ids(self, after: int | None) -> LeaseIds:
        later = self.records if after is None else (id for id in self.records if id > after)
        ids = nsmallest(MAX_PAGE_ITEMS + 1, later)
        return LeaseIds(tuple(ids[:MAX_PAGE_ITEMS]), len(ids) > MAX_PAGE_ITEMS)

    def checkpoint(self, checkpoint: Checkpoint, at: Cursor) -> bool:
        """Apply a `Checkpoint`, which advances the replicated clock by which leases age.

        The clock tells a new leader how much of each lease's time has passed. Change nothing and return False
        if the checkpoint was made in another term than that of its log entry ``at``, or would turn the clock
        back.
        """
        if checkpoint.term != at.term or not self.timers.clock <= checkpoint.clock < inf:
            return False
        clock = self.timers.clock = float(checkpoint.clock)
        named = {id for id in self._uncounted if self.records[id].renewed <= checkpoint.renewed}
        self._uncounted -= named
        for id in named:
            self.records[id] = replace(self.records[id], since=clock - self.spent.pop(id, 0.0))
        return True

    def _elapsed(self, id: int) -> float:
        since = self.records[id].since
        return self.spent.get(id, 0.0) if since is None else self.timers.clock - since

    def _expiry(self, id: int, term: int) -> Expire:
        return Expire(id, self.records[id].renewed, term)

    def is_valid(self, expire: Expire, at: Cursor) -> bool:
        """Return True if an `Expire` command, in the log entry ``at``, may still end its lease.

        The command is out of date if the lease was renewed after the leader proposed it, or if it was
        proposed in another term than that of the entry.
        """
        record = self.records.get(expire.lease)
        return record is not None and expire.renewed == record.renewed and expire.term == at.term

    def remove(self, id: int) -> None:
        """End a lease. If the lease holds a lock, grant the lock to the next waiter."""
        record = self.records.pop(id)
        self.size -= _size_of(record)
        self.timers.cancel(id)
        self._uncounted.discard(id)
        self.spent.pop(id, None)
        self.by_nonce.pop(record.nonce, None)
        if not record.lock:
            return
        queue = self._queues[record.lock]
        del queue[id]
        if not queue:
            del self._queues[record.lock]
            self._announce(lock_prefix(record.lock), None)
        elif record.token:
            self._grant_lock(next(iter(queue)))

    def acquire(self, request: Acquire, at: ApplyContext) -> Claim | None:
        if request.nonce in self.by_nonce:
            return self.claim(self.by_nonce[request.nonce])
        is_free = request.name not in self._queues
        if not is_free and not request.wait:
            return None
        fields: dict[str, Any] = {
            "value": request.value,
            "owner": request.owner,
            "nonce": request.nonce,
        }
        id = self.grant(request.ttl, at, lock=request.name, **fields)
        if is_free:
            self._grant_lock(id)
        return self.claim(id)

    def _announce(self, key: str, value: bytes | None) -> int:
        revision = self._history.revision + 1
        self._history.pending.append(Event(revision, key, value))
        return revision

    def _grant_lock(self, id: int) -> None:
        record = self.records[id]
        token = self._announce(grant_key(record.lock, id), record.value)
        self.records[id] = replace(record, token=token)

    def claim(self, id: int) -> Claim | None:
        """Return whether a lease holds its lock or still waits, as a `Claim`. Return None if it has ended."""
        if not self.is_alive(id):
            return None
        return Claim(id, self.records[id].token, self._history.revision_so_far)

    def lock_state(self, name: str) -> LockState:
        queue = self._queues.get(name)
        if queue is None:
            return LockState(None, 0, self._history.revision)
        first = self.records[next(iter(queue))]
        return LockState(Holder(first.value, first.token), len(queue) - 1, self._history.revision)

    def claimants(self, prefix: str, after: tuple[str, int]) -> Claimants:
        """Return one page of the holders and waiters of the locks whose names start with ``prefix``.

        The page begins behind ``after``, a lock name and a lease id. A lock's queue is in the order
        of the ids.
        """
        names = (name for name in self._queues if name >= after[0] and name.startswith(prefix))
        queued = (
            (name, id) for name in nsmallest(MAX_PAGE_ITEMS, names) for id in self._queues[name]
        )
        found: list[LeaseRecord] = []
        size = 0
        for name, id in dropwhile(lambda each: each <= after, queued):
            found.append(record := self.records[id])
            size += len(name) + len(record.owner) + len(record.value)
            if len(found) == MAX_PAGE_ITEMS or size >= MAX_PAGE_BYTES:
                break
        return Claimants(tuple(found))
