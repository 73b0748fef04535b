"""The keys of a `KeyValue` machine, and their attachment to leases.

The items are kept only in a sorted list of short lists. A dict would find a key faster, but growing
or copying one with a million keys stalls the event loop.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice, takewhile
from operator import attrgetter
from typing import Final

from sortedcontainers import SortedKeyList

from mosaik.machines.events import MAX_PAGE_BYTES, EventHistory
from mosaik.machines.key_value.leases import LeaseTable
from mosaik.machines.key_value.results import Item, Page

__all__ = ["Store"]

#: The number of items that `Store.clear` frees in one call into C.
_FREED_AT_ONCE: Final = 1000


class Store:
    """Items in the order of their keys. Every change is an event in the history.

    Attributes:
        history: The events. Its revision is the store's revision.
        leases: The leases and locks.
        items: The items. They are immutable, so a copy of the list is a snapshot.
    """

    def __init__(self, history: EventHistory) -> None:
        self.history: Final = history
        self.leases: Final = LeaseTable(history)
        self.items: Final[SortedKeyList[Item, str]] = SortedKeyList(key=attrgetter("key"))
        #: The keys of each lease that has any. A tuple takes a fifth of the memory of a set.
        self._attached: Final[dict[int, tuple[str, ...]]] = {}

    def clear(self) -> None:
        """Return to the empty state, in small steps so that other threads can run meanwhile."""
        while self.items:
            del self.items[-_FREED_AT_ONCE:]
        self._attached.clear()
        self.leases.clear()
        self.history.clear()

    def get(self, key: str) -> Item | None:
        """Return a key's item, or None."""
        return next(self.items.irange_key(key, key), None)

    def _scan(self, prefix: str, after: str = "") -> Iterator[Item]:
        items = self.items.irange_key(max(prefix, after), inclusive=(after < prefix, True))
        return takewhile(lambda item: item.key.startswith(prefix), items)

    def page(self, prefix: str, after: str, limit: int) -> Page:
        """Return the first items with a prefix whose keys are greater than ``after``."""
        found: list[Item] = []
        size = 0
        for item in self._scan(prefix, after):
            if len(found) == limit or size >= MAX_PAGE_BYTES:
                return Page(tuple(found), self.history.revision, more=True)
            found.append(item)
            size += len(item.key) + len(item.value)
        return Page(tuple(found), self.history.revision, more=False)

    def keys_of(self, lease: int) -> tuple[str, ...]:
        """Return the keys that are attached to a lease."""
        return self._attached.get(lease, ())

    def add(self, item: Item) -> None:
        """Insert an item whose key does not exist, without an event."""
        self.items.add(item)
        if item.lease:
            self._attached[item.lease] = (*self.keys_of(item.lease), item.key)

    def _remove(self, item: Item) -> None:
        self.items.remove(item)
        if not item.lease:
            return
        keys = self._attached.pop(item.lease)
        if len(keys) > 1:
            position = keys.index(item.key)
            self._attached[item.lease] = keys[:position] + keys[position + 1 :]
        elif self.leases.records[item.lease].is_private:
            self.leases.remove(item.lease)

    def put(self, key: str, value: bytes, lease: int) -> int:
        """Set a key and return the new revision. The lease must exist, or be 0."""
        old = self.get(key)
        if old is not None:
            self._remove(old)
        revision = self.history.append(key, value)
        self.add(Item(key, value, revision, lease))
        return revision

    def delete(self, key: str) -> bool:
        """Delete a key, and return whether it existed."""
        item = self.get(key)
        if item is not None:
            self._remove(item)
            self.history.append(key, None)
        return item is not None

    def delete_prefix(self, prefix: str, limit: int) -> int:
        """Delete up to ``limit`` keys with a prefix, and return how many were deleted."""
        items = list(islice(self._scan(prefix), limit))
        return sum(self.delete(item.key) for item in items)

    def end_lease(self, lease: int) -> None:
        """Delete a lease's keys, and then the lease."""
        # A restored replica has attached the keys in another order.
        for key in sorted(self.keys_of(lease)):
            self.delete(key)
        if lease in self.leases.records:  # A private lease has ended with its key.
            self.leases.remove(lease)

    def __getstate__(self) -> dict[str, object]:
        """Limit comparisons of replicas to the replicated state, without its layout in memory."""
        return {
            "items": list(self.items),
            "leases": self.leases.records,
            "last_lease": self.leases.last_id,
            "history": self.history,
        }
