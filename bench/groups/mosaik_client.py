"""mosaik's side of the client process. It uses only API that the baseline commit has too."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from functools import partial
from time import perf_counter
from typing import Any, Final

from bench.groups.system import Done, Send, Target, Workload
from bench.load import KEYS, key_names
from mosaik import Client, GroupKey, Machine, command
from mosaik.coordination import KV, Lock
from mosaik.machines import KeyValue
from mosaik.machines.key_value import Get, Put

__all__ = ["NETWORK", "Table", "connect"]

NETWORK: Final = "mosaik-bench"


class Table(Machine, name="table"):
    """The state machine of the operation ``call``."""

    values: dict[str, bytes] = {}

    @command
    def put(self, key: str, value: bytes) -> None:
        """Store a value."""
        self.values[key] = value


@asynccontextmanager
async def connect(target: Target, workload: Workload, done: Done) -> AsyncGenerator[Send]:
    """Connect a client. Each operation is one call with its own future."""
    key, keys, values = GroupKey.from_file(target.options["key"]), key_names(), workload.values()

    def on_done(started: float, pending: asyncio.Future[Any]) -> None:
        done(started, pending.exception() is None)

    def send(number: int) -> None:
        callback = partial(on_done, perf_counter())
        start(number % KEYS).add_done_callback(callback)

    async def lock() -> None:
        async with Lock(client, "bench"):
            pass

    operations: dict[str, Callable[[int], asyncio.Future[Any]]] = {
        "put": lambda n: client.execute(Put(keys[n], values[n])),
        "get": lambda n: client.query(Get(keys[n])),
        "call": lambda n: client.execute(Table.put(keys[n], values[n])),
        "handle": lambda n: asyncio.ensure_future(handle.put(keys[n], values[n])),
        "lock": lambda _: asyncio.ensure_future(lock()),
    }
    start = operations[workload.operation]
    machine: Any = Table() if workload.operation == "call" else KeyValue()
    client: Client[Any, Any, Any]
    async with Client(NETWORK, bootstrap=target.addresses, key=key, machine=machine) as client:
        if workload.operation == "handle":
            handle = KV(client)
        yield send
