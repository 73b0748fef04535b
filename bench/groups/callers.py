"""The operations on a key-value store and the checks of their replies, for mosaik and etcd alike."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from itertools import cycle
from random import Random
from time import perf_counter
from typing import Final, Protocol

from bench.groups.system import RANGE_KEYS, WATCHED_KEYS, Done, Send, Workload
from bench.load import key_names

__all__ = ["Store", "callers"]

_WATCHED: Final = [f"watched-{number:08}" for number in range(WATCHED_KEYS)]
#: The most puts and bytes in flight while the store is filled.
_FILL_PUTS, _FILL_BYTES = 250, 1 << 20
_PREPARE_TIMEOUT: Final = 120.0


class Store(Protocol):
    """One connection. A call's result is true if it succeeded with the expected reply."""

    def put(self, key: str, value: bytes) -> Awaitable[object]:
        """Set a key."""
        ...

    async def has(self, key: str, value: bytes) -> bool:
        """Read a key, and expect a value."""
        ...

    async def has_range(self, start: str, end: str, last: bytes) -> bool:
        """Read a range, and expect `RANGE_KEYS` items that end with the value ``last``."""
        ...

    def compare_and_swap(self, key: str, expected: bytes, value: bytes) -> Awaitable[bool]:
        """Replace a key's value."""
        ...

    async def subscribe(self, keys: Sequence[str], deliver: Callable[[bytes], None]) -> None:
        """Watch each key from now on. ``deliver`` gets bytes that contain one or more new values."""
        ...


type _Operation = Callable[[Store, int], Awaitable[object]]


class _Operations:
    """Each operation takes a connection and the number of a key, which always has the same value."""

    def __init__(self, stores: Sequence[Store], workload: Workload) -> None:
        self._stores, self._workload = stores, workload
        self._keys, self._values = key_names()[: workload.keys], workload.values()
        self._swapped: dict[Store, tuple[str, bytes]] = {}
        self._announced = b""
        self._awaited: dict[Store, int] = {}
        self._has_stray_event = False
        self._all_delivered = asyncio.Event()

    async def prepare(self) -> _Operation:
        name = self._workload.operation
        if name != "put" and not await self._get(self._stores[0], -1):
            await self._fill()
        for number, store in enumerate(self._stores):
            if name == "swap":
                self._swapped[store] = f"swapped-{number:08}", self._values[number]
                await store.put(*self._swapped[store])
            elif name == "watch":
                await store.subscribe(_WATCHED, partial(self._on_events, store))
        operations: dict[str, _Operation] = {
            "put": self._put,
            "write": self._put,
            "get": self._get,
            "read": self._get,
            "mix": self._mix,
            "swap": self._swap,
            "range": self._range,
            "watch": self._announce,
        }
        return operations[name]

    async def _fill(self) -> None:
        numbers = iter(range(len(self._keys)))

        async def fill() -> None:
            for number in numbers:
                if not await self._put(self._stores[0], number):
                    raise RuntimeError("a put failed while the store was filled")

        at_once = min(_FILL_PUTS, _FILL_BYTES // self._workload.value_size)
        await asyncio.gather(*(fill() for _ in range(at_once)))

    def _put(self, store: Store, number: int) -> Awaitable[object]:
        return store.put(self._keys[number], self._values[number])

    def _get(self, store: Store, number: int) -> Awaitable[object]:
        return store.has(self._keys[number], self._values[number])

    def _mix(self, store: Store, number: int) -> Awaitable[object]:
        return self._get(store, number) if number % 10 else self._put(store, number)

    def _swap(self, store: Store, number: int) -> Awaitable[object]:
        key, expected = self._swapped[store]
        self._swapped[store] = key, self._values[number]
        return store.compare_and_swap(key, expected, self._values[number])

    def _range(self, store: Store, number: int) -> Awaitable[object]:
        start = number % (len(self._keys) - RANGE_KEYS)
        end = start + RANGE_KEYS
        return store.has_range(self._keys[start], self._keys[end], self._values[end - 1])

    async def _announce(self, store: Store, number: int) -> bool:
        """Put a new value under every watched key, and wait until each connection has its events."""
        self._announced = self._values[number]
        self._awaited = dict.fromkeys(self._stores, WATCHED_KEYS)
        self._all_delivered.clear()
        await asyncio.gather(*(store.put(key, self._announced) for key in _WATCHED))
        await self._all_delivered.wait()
        return not self._has_stray_event

    def _on_events(self, store: Store, data: bytes) -> None:
        events = 1 if data == self._announced else data.count(self._announced)
        awaited = self._awaited.pop(store, 0)
        self._has_stray_event |= not 0 < events <= awaited
        if events < awaited:
            self._awaited[store] = awaited - events
        elif not self._awaited:
            self._all_delivered.set()


@asynccontextmanager
async def callers(stores: Sequence[Store], workload: Workload, done: Done) -> AsyncGenerator[Send]:
    """Prepare the store, and yield the function that starts an operation on the next key.

    An operation that ``done`` starts continues in the same task and on the same connection, like
    the loop of an application's worker. Any other gets a new task on the next connection.
    """
    async with asyncio.timeout(_PREPARE_TIMEOUT):
        operation = await _Operations(stores, workload).prepare()
    order = list(range(workload.keys))
    if workload.operation not in ("put", "get"):  # Every system runs those in the keys' order.
        Random(0).shuffle(order)
    numbers, connections = cycle(order), cycle(stores)
    tasks: list[asyncio.Task[None]] = []
    is_caller_free = False

    async def call(store: Store) -> None:
        nonlocal is_caller_free
        while not is_caller_free:
            started = perf_counter()
            result = await operation(store, next(numbers))
            is_caller_free = True
            done(started, bool(result))
        is_caller_free = False

    def send(_: int) -> None:
        nonlocal is_caller_free
        if is_caller_free:
            is_caller_free = False
        else:
            tasks.append(group.create_task(call(next(connections))))

    async with asyncio.TaskGroup() as group:
        yield send
        for task in tasks:
            task.cancel()
