"""`PriorityQueue`, a replicated double-ended priority queue with unique keys."""

from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any, Final, NamedTuple, Unpack

from mosaik.collections.base import Collection, OpenOptions, stored_type
from mosaik.collections.replica import queue
from mosaik.collections.replica.elements import Elements, Keys, Priorities, TypeOf, one_write
from mosaik.errors import ConfigError, InvalidRequest, OutOfRange
from mosaik.network import Network
from mosaik.state_machine.values.table import is_blank

_OMITTED: Final[Any] = object()


class QueueEntry[P, K, V](NamedTuple):
    """An entry of a `PriorityQueue`. Its ``key`` identifies it in the queue."""

    priority: P
    key: K
    value: V


class PriorityQueueReader[P, K, V](Collection[queue.Queue]):
    """A read-only handle of a `PriorityQueue`.

    ``key in jobs`` and ``jobs[key]`` look up a key. Iteration yields each `QueueEntry` by ascending
    priority, and oldest first within a priority. ``reversed(jobs)`` yields the opposite order.
    """

    _kind = "priority queue"

    def __init__(
        self,
        network: Network,
        name: str,
        priority_type: TypeOf[P],
        key_type: TypeOf[K],
        value_type: TypeOf[V],
        capacity: int | None,
        options: OpenOptions,
    ) -> None:
        if capacity is not None and (type(capacity) is not int or capacity < 1):
            raise ConfigError(f"capacity must be a positive integer or None, not {capacity!r}")
        self._priorities: Priorities[P] = Priorities(stored_type(priority_type, options))
        self._keys: Keys[K] = Keys(stored_type(key_type, options))
        self._values: Elements[V] = Elements(stored_type(value_type, options))
        create = partial(queue.Queue, self._priorities, capacity)
        shapes = (self._priorities.shape, self._keys.shape, self._values.shape)
        super().__init__(
            network, name, options, create, *shapes, str(capacity), flaw=self._keys.flaw
        )

    @property
    def capacity(self) -> int | None:
        """The largest number of entries, or None if there is no limit."""
        return self._replica.machine.visible.capacity

    def __contains__(self, key: object) -> bool:
        return self._keys.probe(key) in self._contents.rows

    def __getitem__(self, key: K) -> V:
        entry = self.entry(key)
        if entry is None:
            raise KeyError(key)
        return entry.value

    def entry(self, key: K) -> QueueEntry[P, K, V] | None:
        """Return the entry of a key, or None if it is absent."""
        return self._decode_optional(self._contents.find(self._keys.probe(key)))

    def get(self, key: K) -> V | None:
        """Return the value of a key, or None if it is absent."""
        entry = self.entry(key)
        return None if entry is None else entry.value

    def get_min(self) -> QueueEntry[P, K, V] | None:
        """Return the oldest entry of the lowest priority, or None if the queue is empty."""
        return self._decode_optional(self._contents.end(highest=False))

    def get_max(self) -> QueueEntry[P, K, V] | None:
        """Return the oldest entry of the highest priority, or None if the queue is empty."""
        return self._decode_optional(self._contents.end(highest=True))

    def __iter__(self) -> Iterator[QueueEntry[P, K, V]]:
        return (self._decode(item) for _, item in self._contents.frozen_rows())

    def __reversed__(self) -> Iterator[QueueEntry[P, K, V]]:
        return (self._decode(item) for _, _, item in list(reversed(self._contents.order)))

    def _decode(self, item: queue.Item) -> QueueEntry[P, K, V]:
        priority, key, value = item
        return QueueEntry(
            self._priorities.decode(priority), self._keys.decode(key), self._values.decode(value)
        )

    def _decode_optional(self, item: queue.Item | None) -> QueueEntry[P, K, V] | None:
        return None if item is None else self._decode(item)


class PriorityQueue[P, K, V](PriorityQueueReader[P, K, V]):
    """A replicated double-ended priority queue, in which each entry has a unique key.

    Entries of one priority are first in, first out at both ends. An entry counts as new when its
    priority changes. A write with a priority that has no order, such as NaN or a ``datetime``
    without a time zone, raises `Rejected`.
    """

    _is_writer = True

    @staticmethod
    def writer[P2, K2, V2](
        network: Network,
        name: str,
        priority_type: TypeOf[P2],
        key_type: TypeOf[K2],
        value_type: TypeOf[V2],
        *,
        capacity: int | None = None,
        **options: Unpack[OpenOptions],
    ) -> PriorityQueue[P2, K2, V2]:
        """Open the queue for reading and writing. See `Collection` for the rules and errors.

        Args:
            network: The node, which must be started.
            name: The name that identifies the queue among the collections with this key.
            priority_type: ``int``, ``float``, ``str``, ``bytes``, ``date``, ``datetime``,
                ``timedelta``, an ``IntEnum``, or a tuple of these.
            key_type: The type of the keys, which must be hashable by value.
            value_type: The type of the values.
            capacity: The largest number of entries. An insert beyond it evicts the entry that
                `get_min` would return, which may be the new one. All nodes must pass the same value.
            **options: The secret ``key`` and other `OpenOptions`.
        """
        return PriorityQueue(network, name, priority_type, key_type, value_type, capacity, options)

    @staticmethod
    def reader[P2, K2, V2](
        network: Network,
        name: str,
        priority_type: TypeOf[P2],
        key_type: TypeOf[K2],
        value_type: TypeOf[V2],
        *,
        capacity: int | None = None,
        **options: Unpack[OpenOptions],
    ) -> PriorityQueueReader[P2, K2, V2]:
        """Open the queue for reading only, on a node that does not vote. See `writer` for the arguments."""
        return PriorityQueueReader(
            network, name, priority_type, key_type, value_type, capacity, options
        )

    async def insert(self, priority: P, key: K, value: V) -> bool:
        """Add an entry, or replace the entry that has the same key.

        Return False if the queue is at its capacity and a new key has a lower priority than all entries, so
        that it is evicted at once. Otherwise return True.
        """
        return bool(await self.extend([(priority, key, value)]))

    async def extend(self, entries: Iterable[tuple[P, K, V]]) -> int:
        """Insert many ``(priority, key, value)`` entries in one write.

        Return how many of their keys are in the queue afterwards. A queue at its capacity may have evicted
        some of them.
        """
        items = one_write(
            (self._priorities.encode(priority), self._keys.encode(key), self._values.encode(value))
            for priority, key, value in entries
        )
        return await self._write(queue.Insert(items)) if items else 0

    async def update_priority(self, key: K, priority: P) -> bool:
        """Change the priority of a key. Return False if the key is absent."""
        return await self._write(
            queue.SetPriority(self._keys.encode(key), self._priorities.encode(priority))
        )

    async def update_value(self, key: K, value: V) -> bool:
        """Change the value of a key. Return False if the key is absent."""
        return await self._write(queue.SetValue(self._keys.encode(key), self._values.encode(value)))

    async def compare_exchange_value(self, key: K, expected: V, new: V | None) -> bool:
        """Replace the value of a key only if it is present with the expected one. Return True if it was.

        The priority stays. A ``new`` of None removes the entry.
        """
        values = self._values
        command = queue.Exchange(
            self._keys.encode(key), values.encode(expected), values.encode_optional(new)
        )
        return await self._write(command)

    async def pop_min(self) -> QueueEntry[P, K, V]:
        """Remove and return the oldest entry of the lowest priority. Raise `OutOfRange` if empty."""
        return await self._pop(highest=False)

    async def pop_max(self) -> QueueEntry[P, K, V]:
        """Remove and return the oldest entry of the highest priority. Raise `OutOfRange` if empty."""
        return await self._pop(highest=True)

    async def _pop(self, *, highest: bool) -> QueueEntry[P, K, V]:
        item = await self._write(queue.Pop(highest))
        if item is None:
            raise OutOfRange(f"{self.name!r} had no entry to pop, so nothing was changed")
        return self._decode(item)

    async def remove(self, key: K) -> QueueEntry[P, K, V] | None:
        """Remove a key. Return its entry, or None if it was absent."""
        return self._decode_optional(await self._write(queue.Remove(self._keys.encode(key))))

    async def remove_many(self, keys: Iterable[K]) -> int:
        """Remove many keys in one write. Return the number of keys that were present."""
        encoded = self._keys.encode_all(keys)
        return await self._write(queue.RemoveMany(encoded)) if encoded else 0

    async def remove_range(
        self,
        low: P | None = _OMITTED,
        high: P | None = _OMITTED,
        *,
        inclusive: tuple[bool, bool] = (True, False),
    ) -> int:
        """Remove the entries whose priorities are from ``low`` to ``high``, and return their number.

        A bound of None means no limit on that side. The two flags of ``inclusive`` say whether ``low`` and
        ``high`` themselves belong to the range.

        Raises:
            Rejected: A bound is passed, and each one that is passed is None or an empty ``low``.
        """
        is_passed = low is not _OMITTED or high is not _OMITTED
        low, high = (None if each is _OMITTED else each for each in (low, high))
        if is_passed and is_blank(low) and high is None:
            raise InvalidRequest(
                f"remove_range() has no bound, and would remove every entry of {self.name!r}. "
                "Skip the call while the bound is None or empty. To remove all entries, use clear()"
            )
        encode = self._priorities.encode_optional
        return await self._write(queue.RemoveRange(encode(low), encode(high), *inclusive))

    async def clear(self) -> int:
        """Remove all entries, and return their number."""
        return await self._write(queue.Clear())
