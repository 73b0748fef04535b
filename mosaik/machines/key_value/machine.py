"""`KeyValue`, a key-value store with revisions, transactions, leases and locks."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from typing import Any, Final, assert_never

from mosaik.errors import Rejected
from mosaik.machines.events import MIN_HISTORY_BYTES, EventHistory
from mosaik.machines.key_value.requests import (
    MAX_KEYS_PER_COMMAND,
    Acquire,
    Checkpoint,
    Claim,
    Claimants,
    Condition,
    Delete,
    DeletePrefix,
    Expire,
    Get,
    GetClaim,
    GetClaimants,
    GetLock,
    GetPage,
    GetRevision,
    Grant,
    Item,
    KeyValueCommand,
    KeyValueQuery,
    LeaseIsAlive,
    LockState,
    Page,
    Put,
    Renew,
    RevisionIs,
    Revoke,
    Transaction,
    Withdraw,
)
from mosaik.machines.key_value.store import Store
from mosaik.machines.state_machine import (
    ApplyContext,
    Hasher,
    Internals,
    StateMachine,
    has_complete_snapshots,
)
from mosaik.primitives.ids import Digest
from mosaik.primitives.position import Cursor

KeyValueResult = int | bool | Item | Page | Claim | Claimants | LockState | None

_HISTORY_BYTES: Final = (MIN_HISTORY_BYTES, 16 << 20)


class KeyValue(StateMachine[KeyValueCommand, KeyValueQuery, KeyValueResult]):
    """A store of ``str`` keys and ``bytes`` values, with revisions, transactions, leases and locks.

    Use it through the handles in `mosaik.coordination`. Every put, every delete and every change of
    a lock's holder takes the next revision, and is an event that can be watched.

    Args:
        history_events: The most events to keep for watchers.
        history_bytes: The most bytes of their keys and values to keep. By default, as many as the
            store holds, but between 4 and 16 MiB. Both limits are part of the signature, so all
            members and clients must pass the same values.
    """

    def __init__(self, *, history_events: int = 100_000, history_bytes: int | None = None) -> None:
        least, most = _HISTORY_BYTES if history_bytes is None else (history_bytes, history_bytes)
        self._store: Final = Store(
            EventHistory(history_events, most, min_bytes=least, has_internal_keys=True)
        )

    @property
    def command_type(self) -> Any:
        return KeyValueCommand

    @property
    def query_type(self) -> Any:
        return KeyValueQuery

    @property
    def result_type(self) -> Any:
        return KeyValueResult

    def _mosaik_internals(self) -> Internals:
        inherited, store = super()._mosaik_internals(), self._store
        return inherited._replace(event_history=store.history, leader_timers=store.leases.timers)

    @property
    def lease_count(self) -> int:
        """The number of leases, for monitoring."""
        return len(self._store.leases.records)

    def signature(self) -> Digest:
        history = self._store.history
        limits = f"{history.max_events}/{history.min_bytes}/{history.max_bytes}"
        return Digest(f"mosaik.machines.KeyValue/{limits}")

    def apply(self, command: KeyValueCommand, context: ApplyContext) -> KeyValueResult:
        if isinstance(command, Put) and command.ttl is None and not command.lease:
            return self._store.put(command.key, command.value, 0)  # The usual case needs no check.
        store, at = self._store, context.cursor
        match command:
            case Put():
                return self._change([command], at)
            case Delete():
                return store.delete(command.key)
            case DeletePrefix():
                return store.delete_prefix(command.prefix, MAX_KEYS_PER_COMMAND)
            case Transaction():
                holds = all(map(self._holds, command.when))
                return self._change(command.then, at) if holds else None
            case Grant():
                return store.leases.grant(command.ttl, at)
            case Renew():
                return store.leases.renew(command.lease, at)
            case Checkpoint():
                return store.leases.checkpoint(command, at)
            case Acquire():
                return store.leases.acquire(command, at)
            case Withdraw():
                return store.revoke(store.leases.by_nonce.get(command.nonce, 0))
            case Revoke():
                return store.revoke(command.lease)
            case Expire():
                if is_valid := store.leases.is_valid(command, at):
                    store.end_lease(command.lease)
                return is_valid
        assert_never(command)

    def on_new_cluster(self, context: ApplyContext, origin: int) -> None:
        super().on_new_cluster(context, origin)
        self._store.leases.start_cluster(context.time_ms, context.checksum)

    def _holds(self, condition: Condition) -> bool:
        if isinstance(condition, LeaseIsAlive):
            return self._store.leases.is_alive(condition.lease)
        item = self._store.items.get(condition.key)
        if isinstance(condition, RevisionIs):
            return condition.revision == (0 if item is None else item.revision)
        return condition.value == (None if item is None else item.value)

    def _change(self, changes: Sequence[Put | Delete], at: Cursor) -> int:
        """Make all the changes or none, and return the store's revision."""
        store = self._store
        self._check_leases(changes)
        for change in changes:
            if isinstance(change, Delete):
                store.delete(change.key)
            elif change.ttl is None:
                store.put(change.key, change.value, change.lease)
            else:
                lease = store.leases.grant(change.ttl, at, is_private=True)
                store.put(change.key, change.value, lease)
        return store.history.revision

    def _check_leases(self, changes: Sequence[Put | Delete]) -> None:
        """Raise `Rejected` unless every lease is alive and has room for its new keys."""
        added: dict[int, list[str]] = {}
        for change in changes:
            if isinstance(change, Put) and change.lease:
                added.setdefault(change.lease, []).append(change.key)
        for lease, keys in added.items():
            if not self._store.leases.is_alive(lease):
                raise Rejected(f"lease {lease} has ended, so {keys[0]!r} cannot be attached to it")
            if len({*self._store.keys_of(lease), *keys}) > MAX_KEYS_PER_COMMAND:
                raise Rejected(
                    f"lease {lease} would exceed the limit of {MAX_KEYS_PER_COMMAND:,} keys; "
                    "use several leases"
                )

    def query(self, query: KeyValueQuery) -> KeyValueResult:
        store = self._store
        match query:
            case Get():
                return store.items.get(query.key)
            case GetPage():
                return store.page(query.prefix, query.after, query.limit)
            case GetRevision():
                return store.history.revision
            case GetClaim():
                return store.leases.claim(query.lease)
            case GetLock():
                return store.leases.lock_state(query.name)
            case GetClaimants():
                return store.leases.claimants(query.prefix, query.after)
        assert_never(query)

    def reset(self) -> None:
        self._store.clear()

    def snapshot(self) -> Iterable[bytes]:
        return self._store.snapshot()

    def restore(self, chunks: Iterable[bytes]) -> None:
        self._store.restore(iter(chunks))

    def state_digest(self) -> Hasher | None:
        return hashlib.sha256() if type(self).snapshot is KeyValue.snapshot else None

    @property
    def supports_snapshots(self) -> bool:
        return has_complete_snapshots(self, KeyValue, ("_store",))
