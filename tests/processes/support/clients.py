"""Checks of `Client` against node processes whose leaders fail.

``python -m tests.processes.support.clients CHECK --faults N`` runs one and prints its counters as
JSON. ``make soak PART=clients-CHECK`` runs it many times.
"""

from __future__ import annotations

import argparse
import asyncio
import random
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from itertools import count, cycle, islice
from pathlib import Path
from typing import Any, Final

from mosaik import Client
from mosaik.errors import Offline, OutcomeUnknown, QueryOffline
from mosaik.machines import Counter
from mosaik.machines.key_value import Delete, Get, Put, Transaction
from mosaik.testing import Cluster, Recorder
from mosaik.testing.linearizability import assert_linearizable
from tests.processes.support import fencing, key_value, suspension, watchers
from tests.processes.support.campaign import print_counts
from tests.processes.support.kills import FAST, FREQUENT_SNAPSHOTS
from tests.processes.support.leader_faults import LEADER_FAULTS, failed_leader
from tests.testing.linearizability.key_value_model import KeyValueModel
from tests.testing.linearizability.vacuity import assert_not_vacuous

__all__ = ["counter", "history"]

#: The calls that must complete before a fault, and again under the new leader.
_CALLS_PER_PHASE: Final = 60
#: The keys in use at a time. Half of them are replaced at each fault, as in `kills`.
_KEYS: Final = 4

_Call = Callable[[], Awaitable[None]]


@asynccontextmanager
async def _load(calls: Sequence[_Call]) -> AsyncGenerator[Callable[[], Awaitable[None]]]:
    """Repeat each call during the block. Yield a function that waits until more have completed."""
    completed, is_running = asyncio.Queue[None](), True

    async def repeat(call: _Call) -> None:
        while is_running:
            await call()
            completed.put_nowait(None)

    async def progress() -> None:
        async with asyncio.timeout(90):
            for _ in range(completed.qsize() + _CALLS_PER_PHASE):
                await completed.get()

    async with asyncio.TaskGroup() as tasks:
        for call in calls:
            tasks.create_task(repeat(call))
        yield progress
        is_running = False


async def counter(kills: int, seed: int, directory: Path) -> dict[str, int]:
    """Kill this many leaders while clients increment a counter, and assert that it is exact."""
    results: list[int] = []
    rng = random.Random(seed)

    async def increment(client: Client[Any, Any, Any]) -> None:
        results.append((await client.execute(Counter.Increment())).result)

    machine = "mosaik.machines:Counter"
    cluster = Cluster(directory, consensus=FAST, snapshots=FREQUENT_SNAPSHOTS, machine=machine)
    async with cluster, AsyncExitStack() as stack:
        await cluster.wait_online()
        clients = [await stack.enter_async_context(cluster.client(timeout=90)) for _ in range(4)]
        for _ in range(kills):
            # The load ends before the killed node restarts, which saves CPU time.
            async with (
                AsyncExitStack() as fault,
                _load([partial(increment, client) for client in clients] * 4) as progress,
            ):
                await progress()
                await asyncio.sleep(rng.uniform(0, 0.02))  # vary the moment of the kill
                await fault.enter_async_context(failed_leader(cluster, "kill"))
                await progress()
        value = await clients[0].query(Counter.Value())
    assert value == len(results), f"{len(results)} increments made the counter {value}"
    assert sorted(results) == list(range(1, value + 1)), "an increment had another one's result"
    return {"leaders killed": kills, "increments": value}


class _Workload:
    """Random operations on a few keys of a `KeyValue` store, and their history."""

    def __init__(self, seed: int) -> None:
        self.recorder: Final = Recorder(key_of=KeyValueModel.key_of)
        self.leader_changes: Final[list[tuple[float, float]]] = []
        self._rng: Final = random.Random(seed)
        self._values: Final = (b"%d" % number for number in count())
        self._known: Final[dict[str, bytes | None]] = {}

    async def call(self, client: Client[Any, Any, Any], name: str, *, only_reads: bool) -> None:
        await asyncio.sleep(self._rng.uniform(0, 0.02))  # leave the processor to the nodes
        slot, draw = self._rng.randrange(_KEYS), self._rng.random()
        key = f"{(len(self.leader_changes) + slot % 2) // 2}-{slot}"
        command: object = Delete(key)
        if draw < 0.6:
            command = KeyValueModel.compare_and_swap(key, self._known.get(key), next(self._values))
        elif draw < 0.9:
            command = Put(key, next(self._values))
        with suppress(Offline, OutcomeUnknown, QueryOffline):
            if only_reads or draw < 0.3:
                item = await self.recorder.query(client, Get(key), client=name)
                self._known[key] = item and item.value
            else:
                await self.recorder.execute(client, command, client=name)


async def history(faults: int, seed: int, directory: Path) -> dict[str, int]:
    """Pause, partition, kill and suspend leaders in turn, and assert that the history is linearizable.

    Each node has a client on its side of every partition. One task of each client only reads, so
    that a blocked write does not keep it from reading a deposed leader's state.
    """
    workload = _Workload(seed)
    recorder = workload.recorder
    cluster = Cluster(
        directory,
        consensus=FAST,
        snapshots=FREQUENT_SNAPSHOTS if seed % 2 else None,
        machine=f"{key_value.__name__}:small",
        instrumented=True,
        wrapper=suspension.WRAPPER,
    )
    async with cluster, AsyncExitStack() as stack:
        await cluster.wait_online()
        calls: list[_Call] = []
        for node in cluster:
            client = cluster.client(beside=node, timeout=5)
            stack.push_async_callback(client.close)
            calls += (
                partial(workload.call, client, f"{node.name}/{task}", only_reads=task == 0)
                for task in range(3)
            )
        async with _load(calls) as progress:
            for fault in islice(cycle((*LEADER_FAULTS, "suspend")), faults):
                await progress()
                async with AsyncExitStack() as during_fault:
                    began = recorder.history.mark()
                    await during_fault.enter_async_context(failed_leader(cluster, fault))
                    workload.leader_changes.append((began, recorder.history.mark()))
                    await progress()
            await progress()
    operations = recorder.history.operations()
    assert_linearizable(operations, KeyValueModel())
    assert_not_vacuous(
        operations,
        workload.leader_changes,
        is_read=lambda each: isinstance(each.input, Get),
        is_exchange=lambda each: isinstance(each.input, Transaction),
        succeeded=lambda each: each.output is not None,
    )
    unknown = sum(each.ended is None for each in operations)
    return {"faults": faults, "operations": len(operations), "unknown": unknown}


def main() -> None:
    """Run one check and print its counters."""
    checks = {
        "counter": counter,
        "history": history,
        "fencing": fencing.run,
        "watchers": watchers.run,
    }
    parser = argparse.ArgumentParser(prog="python -m tests.processes.support.clients")
    parser.add_argument("check", choices=checks)
    parser.add_argument("--faults", type=int, default=50)
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    print_counts("clients", partial(checks[options.check], options.faults, options.seed))


if __name__ == "__main__":
    main()
