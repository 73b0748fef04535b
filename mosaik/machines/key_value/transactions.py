"""The execution of puts and transactions.

Nothing can be undone, so a transaction runs in three passes. The first evaluates the conditions and
chooses the branches. The second checks their operations, and may reject the command. The third cannot fail.
"""

from __future__ import annotations

from collections.abc import Iterator
from operator import attrgetter
from typing import Final, NamedTuple

from mosaik.errors import Rejected
from mosaik.machines.events import MAX_PAGE_BYTES, Item
from mosaik.machines.key_value.keys import bounds_of
from mosaik.machines.key_value.limits import MAX_COMPARED_KEYS, MAX_PAGE_ITEMS
from mosaik.machines.key_value.ranges import Page, Range
from mosaik.machines.key_value.reads import count, pin, read
from mosaik.machines.key_value.requests import (
    OPERATORS,
    Condition,
    Delete,
    LeaseIsAlive,
    Put,
    Transaction,
)
from mosaik.machines.key_value.results import KeyValueRejected, Outcome
from mosaik.machines.key_value.store import Store
from mosaik.machines.state_machine import ApplyContext


class _Branch(NamedTuple):
    """The operations that the conditions of a transaction have chosen."""

    succeeded: bool
    steps: list[Put | Delete | Range | _Branch]

    def operations(self) -> Iterator[Put | Delete | Range]:
        for step in self.steps:
            yield from step.operations() if isinstance(step, _Branch) else [step]


def _holds(store: Store, condition: Condition, room: Iterator[int]) -> bool:
    """Evaluate a condition. Each key that it examines uses one element of ``room``."""
    if isinstance(condition, LeaseIsAlive):
        return store.leases.is_alive(condition.lease)
    compare, operand = OPERATORS[condition.operator], condition.operand
    items, value = store.items.scan(*bounds_of(condition.key, condition.end)), None
    for value in map(attrgetter(condition.field), items):
        if next(room, None) is None:
            raise Rejected(
                f"the conditions examine more than {MAX_COMPARED_KEYS:,} keys; compare smaller ranges"
            )
        if not compare(value, operand):
            return False
    return value is not None or (condition.field != "value" and compare(0, operand))


def _choose(store: Store, transaction: Transaction, room: Iterator[int]) -> _Branch:
    succeeded = all(_holds(store, condition, room) for condition in transaction.when)
    steps = transaction.then if succeeded else transaction.otherwise
    return _Branch(
        succeeded, [_choose(store, it, room) if isinstance(it, Transaction) else it for it in steps]
    )


def check_put(store: Store, put: Put) -> None:
    """Raise `KeyValueRejected` unless a put is possible."""
    old = store.items.get(put.key)
    if old is None and (put.keep_value or put.keep_lease):
        message = f"the key {put.key!r} does not exist, so it has no value or lease to keep"
        raise KeyValueRejected("key_not_found", message)
    if put.lease and not put.keep_lease and not store.leases.is_alive(put.lease):
        message = f"lease {put.lease} has ended, so {put.key!r} cannot be attached to it"
        raise KeyValueRejected("lease_not_found", message)
    if old is None or (len(put.value) > len(old.value) and not put.keep_value):
        store.require_room()
    elif put.ttl is not None and not (old.lease and store.leases.records[old.lease].is_private):
        store.require_room()  # For the key's own lease.


def apply_put(store: Store, put: Put, at: ApplyContext) -> Item | None:
    """Apply a put that has passed `check_put`, and return the previous item."""
    old = store.items.get(put.key) if put.keep_value or put.keep_lease else None
    if put.keep_lease:
        lease = old.lease if old else 0
    else:
        lease = put.lease if put.ttl is None else store.leases.grant(put.ttl, at, is_private=True)
    return store.put(put.key, old.value if old and put.keep_value else put.value, lease)


class _Execution:
    """The last pass of a transaction. Once its pages hold enough, further reads are left to the caller."""

    def __init__(self, store: Store, at: ApplyContext) -> None:
        self._store: Final = store
        self._at: Final = at
        self._items = self._bytes = 0

    def run(self, branch: _Branch) -> Outcome:
        results = tuple(map(self._step, branch.steps))
        return Outcome(branch.succeeded, self._store.history.revision_so_far, results)

    def _step(self, step: Put | Delete | Range | _Branch) -> Page | Outcome:
        if isinstance(step, _Branch):
            return self.run(step)
        if isinstance(step, Range):
            return self._read(step)
        store, end = self._store, step.end if isinstance(step, Delete) else ""
        before = self._read(Range(step.key, end)) if step.with_previous else Page((), 0)
        if isinstance(step, Delete):
            existed = store.delete(step.key, end)
        else:
            existed = int(apply_put(store, step, self._at) is not None)
        return Page(before.items, store.history.revision_so_far, count=existed, rest=before.rest)

    def _read(self, request: Range) -> Page:
        store = self._store
        revision = store.history.revision_so_far
        if request.revision:  # That may scan the whole history, which only one member needs to do.
            return Page((), revision, rest=request)
        is_full = self._items >= MAX_PAGE_ITEMS or self._bytes >= MAX_PAGE_BYTES
        if is_full and not request.count_only:
            return Page((), revision, count=count(store, request), rest=pin(store, request))
        page = read(store, request)
        self._items += len(page.items) if request.is_in_key_order else page.count
        self._bytes += sum(len(item.key) + len(item.value) for item in page.items)
        return page


def apply_transaction(store: Store, transaction: Transaction, at: ApplyContext) -> Outcome:
    """Apply a transaction. Raise `Rejected` before any change if it is impossible."""
    branch = _choose(store, transaction, iter(range(MAX_COMPARED_KEYS)))
    operations = list(branch.operations())
    for operation in operations:
        if isinstance(operation, Put):
            check_put(store, operation)
    for operation in operations:
        if isinstance(operation, Range) and operation.revision:
            store.check_revision(operation.revision)
    return _Execution(store, at).run(branch)
