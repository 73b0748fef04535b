"""The keys of a `KeyValue` machine, and their attachment to leases.

`SortedItems` is an ordered map of which a snapshot takes under a millisecond per million keys. The key space
is divided into ranges, each with a small dict that is sorted only for a scan. A snapshot shares these dicts,
and a later write copies the one that it changes. With a million keys, a single dict or a `sortedcontainers`
list stalls the event loop for over 50 ms when it is copied.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from itertools import chain, islice, takewhile
from typing import Final

from mosaik.machines.events import MAX_PAGE_BYTES, EventHistory
from mosaik.machines.key_value.leases import LeaseTable
from mosaik.machines.key_value.requests import Item, LeaseRecord, Page
from mosaik.primitives.encoding.chunks import decode_records, drain, encode_records, require_end
from mosaik.primitives.encoding.codec import Codec

#: A snapshot starts with the last lease id, the last inherited one, the clock of the leases, and the
#: numbers of leases and items.
_Header = tuple[int, int, float, int, int]
_header_codec: Final[Codec[_Header]] = Codec(_Header)

#: A larger segment is split in half.
_MAX_SEGMENT: Final = 256


class SortedItems:
    """Items in the order of their keys."""

    def __init__(self) -> None:
        self._segments: Final[list[dict[str, Item]]] = [{}]
        #: The lowest key that belongs in each segment. Only the first segment may be empty.
        self._bounds: Final = [""]
        #: The bounds of the segments that no snapshot shares.
        self._private: Final[set[str]] = set()
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def _writable(self, number: int) -> dict[str, Item]:
        if self._bounds[number] not in self._private:
            self._private.add(self._bounds[number])
            self._segments[number] = self._segments[number].copy()
        return self._segments[number]

    def get(self, key: str) -> Item | None:
        return self._segments[bisect_right(self._bounds, key) - 1].get(key)

    def put(self, item: Item) -> Item | None:
        """Store an item, and return the one that it replaces."""
        key = item.key
        number = bisect_right(self._bounds, key) - 1
        is_private = self._bounds[number] in self._private
        segment = self._segments[number] if is_private else self._writable(number)
        old = segment.get(key)
        segment[key] = item
        if old is not None:
            return old
        self._count += 1
        if len(segment) > _MAX_SEGMENT:
            upper = sorted(segment)[_MAX_SEGMENT // 2 :]
            self._segments.insert(
                number + 1, dict(zip(upper, map(segment.pop, upper), strict=True))
            )
            self._bounds.insert(number + 1, upper[0])
        return None

    def pop(self, key: str) -> Item | None:
        """Remove a key, and return its item if it existed."""
        number = bisect_right(self._bounds, key) - 1
        segment = self._writable(number)
        old = segment.pop(key, None)
        self._count -= old is not None
        if number and not segment:
            del self._segments[number]
            self._private.remove(self._bounds.pop(number))
        return old

    def starting_at(self, lowest: str) -> Iterator[Item]:
        """Yield the items whose keys are not lower than ``lowest``. Do not write meanwhile."""
        for number in range(bisect_right(self._bounds, lowest) - 1, len(self._segments)):
            segment = self._segments[number]
            yield from (segment[key] for key in sorted(segment) if key >= lowest)

    def snapshot(self) -> Iterator[Item]:
        """Return an iterator over the current items, which later writes do not affect."""
        self._private.clear()
        return (segment[key] for segment in drain(self._segments.copy()) for key in sorted(segment))

    def clear(self) -> None:
        """Remove all items, in small steps so that other threads can run meanwhile."""
        while len(self._segments) > 1:
            del self._segments[-1], self._bounds[-1]
        self._segments[0], self._count = {}, 0
        self._private.clear()


class Store:
    """Items in the order of their keys. Every change is an event, and the history has the revision."""

    def __init__(self, history: EventHistory) -> None:
        self.history: Final = history
        self.leases: Final = LeaseTable(history)
        self.items: Final = SortedItems()
        #: The keys of each lease that has any. A tuple takes a fifth of the memory of a set.
        self._attached: Final[dict[int, tuple[str, ...]]] = {}

    def clear(self) -> None:
        self.items.clear()
        self._attached.clear()
        self.leases.clear()
        self.history.clear()
        self.history.state_bytes = 0

    def _scan(self, prefix: str, after: str = "") -> Iterator[Item]:
        items = self.items.starting_at(max(prefix, after + "\0"))  # The lowest greater string.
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
        return self._attached.get(lease, ())

    def add(self, item: Item) -> None:
        """Store an item without an event."""
        old = self.items.put(item)
        if old is None:
            self.history.state_bytes += len(item.key) + len(item.value)
        else:
            self.history.state_bytes += len(item.value) - len(old.value)
            if old.lease:
                self._detach(old)
        if item.lease:
            self._attached[item.lease] = (*self.keys_of(item.lease), item.key)

    def _detach(self, item: Item) -> None:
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
        revision = self.history.append(key, value)
        self.add(Item(key, value, revision, lease))
        return revision

    def delete(self, key: str) -> bool:
        """Delete a key, and return whether it existed."""
        item = self.items.pop(key)
        if item is not None:
            self.history.state_bytes -= len(key) + len(item.value)
            self._detach(item)
            self.history.append(key, None)
        return item is not None

    def delete_prefix(self, prefix: str, limit: int) -> int:
        """Delete up to ``limit`` keys with a prefix, and return how many were deleted."""
        items = list(islice(self._scan(prefix), limit))
        return sum(self.delete(item.key) for item in items)

    def revoke(self, lease: int) -> bool:
        """End a lease if it is alive, and return whether it was."""
        if is_alive := self.leases.is_alive(lease):
            self.end_lease(lease)
        return is_alive

    def end_lease(self, lease: int) -> None:
        """Delete a lease's keys, and then the lease."""
        # A restored replica has attached the keys in another order.
        for key in sorted(self.keys_of(lease)):
            self.delete(key)
        if lease in self.leases.records:  # A private lease has ended with its key.
            self.leases.remove(lease)

    def snapshot(self) -> Iterator[bytes]:
        """Copy the state now, and return an iterator that encodes the copy."""
        table, leases = self.leases, list(self.leases.records.values())
        header = (table.last_id, table.inherited, table.timers.clock, len(leases), len(self.items))
        return chain(
            [_header_codec.encode(header)],
            encode_records(drain(leases)),
            encode_records(self.items.snapshot()),
            self.history.snapshot(),
        )

    def restore(self, chunks: Iterator[bytes]) -> None:
        """Replace the state. Raise `CodecError` if a chunk is invalid, missing or surplus."""
        last_id, inherited, clock, leases, items = _header_codec.decode(next(chunks, b""))
        self.clear()
        self.leases.last_id, self.leases.inherited = last_id, inherited
        self.leases.timers.clock = clock
        for lease in chain.from_iterable(decode_records(chunks, LeaseRecord, leases)):
            self.leases.add(lease)
        for item in chain.from_iterable(decode_records(chunks, Item, items)):
            self.add(item)
        self.history.restore(chunks)
        require_end(chunks)

    def __getstate__(self) -> dict[str, object]:
        """Limit comparisons of replicas to the replicated state, without its layout in memory."""
        return {
            "items": list(self.items.snapshot()),
            "leases": self.leases.records,
            "last_lease": self.leases.last_id,
            "inherited": self.leases.inherited,
            "clock": self.leases.timers.clock,
            "history": self.history,
        }
