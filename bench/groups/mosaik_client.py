"""mosaik's side of the client process. It uses only API that the baseline commit has too."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from time import perf_counter
from typing import Any, Final

from bench.groups.callers import callers
from bench.groups.system import RANGE_KEYS, Done, Send, Target, Workload
from bench.load import KEYS, key_names
from mosaik import Client, GroupKey, coordination
from mosaik.coordination import KV
from mosaik.machines import KeyValue
from mosaik.machines.key_value import Get, Put

__all__ = ["NETWORK", "connect"]

NETWORK: Final = "mosaik-bench"
_TIMEOUT: Final = 60.0


class _Store(KV):
    def __init__(self, client: Client[Any, Any, Any]) -> None:
        super().__init__(client)
        self._watchers: list[asyncio.Task[None]] = []

    async def has(self, key: str, value: bytes) -> bool:
        item = await self.get(key)
        return item is not None and item.value == value

    async def has_range(self, start: str, end: str, last: bytes) -> bool:
        page = await self.read(coordination.Range(start, end))
        return len(page.items) == RANGE_KEYS and page.items[-1].value == last

    async def subscribe(self, keys: Sequence[str], deliver: Callable[[bytes], None]) -> None:
        async def forward(key: str, revision: int) -> None:
            async for event in self.watch(key, exact=True, since=revision, timeout=_TIMEOUT):
                deliver(event.value or b"")

        revision = await self.revision()
        self._watchers += (asyncio.create_task(forward(key, revision)) for key in keys)


@asynccontextmanager
async def connect(target: Target, workload: Workload, done: Done) -> AsyncGenerator[Send]:
    """Connect a `Client` for each of the workload's connections."""
    key = GroupKey.from_file(target.options["key"])
    clients: list[Client[Any, Any, Any]] = [
        Client(NETWORK, bootstrap=target.addresses, key=key, machine=KeyValue(), timeout=_TIMEOUT)
        for _ in range(workload.connections)
    ]
    async with AsyncExitStack() as stack:
        for client in clients:
            await stack.enter_async_context(client)
        if workload.operation in ("put", "get"):
            yield _futures(clients[0], workload, done)
        else:
            async with callers(list(map(_Store, clients)), workload, done) as send:
                yield send


def _futures(client: Client[Any, Any, Any], workload: Workload, done: Done) -> Send:
    """Each operation is one call with its own future."""
    keys, values = key_names(), workload.values()

    def on_done(started: float, pending: asyncio.Future[Any]) -> None:
        done(started, pending.exception() is None)

    def send(number: int) -> None:
        callback = partial(on_done, perf_counter())
        start(number % KEYS).add_done_callback(callback)

    operations: dict[str, Callable[[int], asyncio.Future[Any]]] = {
        "put": lambda n: client.execute(Put(keys[n], values[n])),
        "get": lambda n: client.query(Get(keys[n])),
    }
    start = operations[workload.operation]
    return send
