"""The contents and commands of `PriorityQueue`.

Priorities are the only items that the machine decodes, because it must compare them. `Priorities`
admits only values with a total order, and a command checks its priorities before it changes anything.
"""

import math
from collections.abc import Iterator
from typing import Any, Final

from sortedcontainers import SortedList

from mosaik.collections.replica.elements import Priorities
from mosaik.collections.replica.machine import Contents, Write
from mosaik.state_machine.values.segmented_dict import SegmentedDict

#: An encoded priority, key and value.
Item = tuple[bytes, bytes, bytes]
#: A decoded priority, a unique arrival number that breaks ties, and the item. It is a plain tuple
#: because the garbage collector stops tracking those.
Row = tuple[Any, int, Item]

#: Arrival numbers that sort before and after every row of a priority.
_BEFORE: Final = -1
_AFTER: Final = math.inf


class Insert(Write[int], frozen=True, tag=1):
    """Store items in order. The result is the number of their keys that are present afterwards."""

    items: list[Item]

    def apply(self, queue: Queue, /) -> int:
        for priority, _, _ in self.items:
            queue.check(priority)
        for item in self.items:
            queue.put(item)
        return len({key for _, key, _ in self.items if key in queue.rows})


class SetPriority(Write[bool], frozen=True, tag=2):
    """Change the priority of a key. The result is True if the key is present."""

    key: bytes
    priority: bytes

    def apply(self, queue: Queue, /) -> bool:
        if item := queue.find(self.key):
            queue.check(self.priority)
            queue.put((self.priority, self.key, item[2]))
        return item is not None


class SetValue(Write[bool], frozen=True, tag=3):
    """Change the value of a key. The result is True if the key is present."""

    key: bytes
    value: bytes

    def apply(self, queue: Queue, /) -> bool:
        if item := queue.find(self.key):
            queue.put((item[0], self.key, self.value))
        return item is not None


class Exchange(Write[bool], frozen=True, tag=4):
    """Replace the expected value of a key, or remove the key. The result is True if it matched."""

    key: bytes
    expected: bytes
    new: bytes | None

    def apply(self, queue: Queue, /) -> bool:
        item = queue.find(self.key)
        if item is None or item[2] != self.expected:
            return False
        if self.new is None:
            queue.remove(self.key)
        else:
            queue.put((item[0], self.key, self.new))
        return True


class Remove(Write[Item | None], frozen=True, tag=5):
    """Remove a key. The result is its item."""

    key: bytes

    def apply(self, queue: Queue, /) -> Item | None:
        return queue.remove(self.key)


class RemoveMany(Write[int], frozen=True, tag=6):
    """Remove keys. The result is the number of keys that were present."""

    keys: list[bytes]

    def apply(self, queue: Queue, /) -> int:
        return sum(queue.remove(key) is not None for key in self.keys)


class RemoveRange(Write[int], frozen=True, tag=7):
    """Remove a range of priorities, where None is unbounded. The result is the number of items."""

    low: bytes | None
    high: bytes | None
    includes_low: bool
    includes_high: bool

    def apply(self, queue: Queue, /) -> int:
        start, stop = 0, len(queue)
        if self.low is not None:
            queue.check(self.low)
            start = queue.position(self.low, _BEFORE if self.includes_low else _AFTER)
        if self.high is not None:
            queue.check(self.high)
            stop = queue.position(self.high, _AFTER if self.includes_high else _BEFORE)
        rows = queue.order[start:stop]
        del queue.order[start:stop]  # Much faster than removing the rows one by one.
        for _, _, (_, key, _) in rows:
            queue.rows.pop(key, None)
        queue.has_changed = bool(rows)
        return len(rows)


class Pop(Write[Item | None], frozen=True, tag=8):
    """Remove the highest or the lowest item. The result is that item."""

    highest: bool

    def apply(self, queue: Queue, /) -> Item | None:
        item = queue.end(highest=self.highest)
        return None if item is None else queue.remove(item[1])


class Clear(Write[int], frozen=True, tag=9):
    """Remove all items. The result is their number."""

    def apply(self, queue: Queue, /) -> int:
        count = len(queue)
        queue.order.clear()
        queue.rows.clear()
        queue.has_changed = count > 0
        return count


class Queue(Contents):
    """The contents of a `PriorityQueue`: items with unique keys, sorted by priority and then by arrival.

    If `capacity` is not None, the queue holds at most that many items.
    """

    command_type = (
        Insert | SetPriority | SetValue | Exchange | Remove | RemoveMany | RemoveRange | Pop | Clear
    )
    row_type = tuple[int, Item]

    def __init__(self, priorities: Priorities[Any], capacity: int | None) -> None:
        super().__init__()
        self._decode = priorities.decode
        self.check = priorities.check
        self.capacity = capacity
        self.rows = SegmentedDict[bytes, Row]()
        self.order: SortedList[Row] = SortedList()

    def find(self, key: bytes) -> Item | None:
        row = self.rows.get(key)
        return None if row is None else row[2]

    def position(self, priority: bytes, arrival: float) -> int:
        """Return the index in the sorted queue at which an item with this priority and arrival belongs.

        ``arrival`` is the sequence number that orders the items of one priority.
        """
        bound: Any = (self._decode(priority), arrival)
        return self.order.bisect_left(bound)

    def end(self, *, highest: bool) -> Item | None:
        """Return the item of the highest or lowest priority that arrived first, or None if empty."""
        if not self.order:
            return None
        return self.order[self.position(self.order[-1][2][0], _BEFORE) if highest else 0][2]

    def put(self, item: Item) -> None:
        """Store an item, and evict the lowest one if the queue is then above its capacity."""
        priority, key, _ = item
        previous = self.rows.get(key)
        if previous is not None and previous[2] == item:
            return
        self.remove(key)
        row = (self._decode(priority), self.arrivals, item)
        if previous is not None and previous[0] == row[0]:
            row = (row[0], previous[1], item)  # An item keeps its place while its priority stays.
        elif len(self) == self.capacity:
            if row < self.order[0]:
                return
            self.remove(self.order[0][2][1])
        self.rows[key] = row
        self.order.add(row)
        self.arrivals += 1
        self.has_changed = True

    def remove(self, key: bytes) -> Item | None:
        row = self.rows.pop(key, None)
        if row is None:
            return None
        self.order.remove(row)
        self.has_changed = True
        return row[2]

    def __len__(self) -> int:
        return len(self.order)

    def frozen_rows(self) -> Iterator[tuple[int, Item]]:
        return (row[1:] for row in list(self.order))

    def load(self, rows: list[Any]) -> None:
        decoded: list[Row] = [(self._decode(item[0]), arrival, item) for arrival, item in rows]
        self.rows.append_new([(row[2][1], row) for row in decoded])
        self.order.update(decoded)

    def free(self) -> None:
        self.rows.clear()
        while self.order:
            self.order.pop()
