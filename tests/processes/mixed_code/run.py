"""The rounds of the run: a fault under load, and then the checks.

Every call is repeated until it has an answer, so the model has no unknown outcomes. Nothing repairs the
group: a killed member is only started again, and one that exits on its own fails the run.
"""

from __future__ import annotations

import asyncio
import random
import signal
import time
from collections import Counter
from contextlib import AsyncExitStack, suppress
from itertools import count, cycle
from pathlib import Path
from typing import Any, Final

import msgspec

from mosaik.client import Client
from mosaik.coordination import watch
from mosaik.errors import CommandFailed, Offline, OutcomeUnknown, Rejected
from mosaik.testing import Cluster, ClusterNode, RequestFailed
from tests.processes.mixed_code import machines
from tests.processes.mixed_code.machines import Bank, Order, Receipt
from tests.processes.mixed_code.model import RELEASES, Model
from tests.processes.support.kills import FAST

__all__ = ["run"]

_Client = Client[Any, Any, Any]

_MACHINES: Final = [f"{machines.__name__}:{name}" for name in RELEASES]
_CALLS_PER_SECOND: Final = 60
_MAX_IN_FLIGHT: Final = 100
_ACCOUNTS: Final = 20
# All times are in seconds.
_TIMEOUT: Final = 60.0
#: Shorter than an election, so that keys are repeated after unknown outcomes. Each retry doubles it.
_KEYED_TIMEOUT: Final = 0.7
_MAX_EXTRA_OUTAGE: Final = 1.0
#: A run with this many rounds must have had each release as its leader. A shorter one needs two.
_ROUNDS_FOR_ALL: Final = 30


async def run(directory: Path, seconds: float, seed: int) -> Counter[str]:
    """Run for at least ``seconds`` and two faults. Return what was checked."""
    cluster = Cluster(
        directory, consensus=FAST, snapshots={"entries": 200}, machine=_MACHINES, instrumented=True
    )
    async with cluster, AsyncExitStack() as stack:
        await cluster.wait_online(timeout=_TIMEOUT)
        clients = [cluster.client(beside=node, timeout=_TIMEOUT) for node in cluster]
        for client in clients:
            stack.push_async_callback(client.close)
        return await _Run(cluster, clients, seed).run(seconds)


class _Run:
    def __init__(self, cluster: Cluster, clients: list[_Client], seed: int) -> None:
        self._cluster: Final = cluster
        self._clients: Final = clients
        self._rng: Final = random.Random(seed)
        self._model: Final = Model()
        self._counts: Final = self._model.counts
        self._numbers: Final = count(1)
        self._keyed: Final[list[Order]] = []
        self._events: Final = watch(clients[0], type=Receipt, since=0, timeout=_TIMEOUT)
        self._has_event: Final = asyncio.Event()

    async def run(self, seconds: float) -> Counter[str]:
        counts, deadline = self._counts, time.monotonic() + seconds
        faults = cycle(
            (self._kill, self._partition, self._exchange_code, self._kill, self._partition)
        )
        async with asyncio.TaskGroup() as background:
            watcher = background.create_task(self._watch())
            while counts["rounds"] < 2 or time.monotonic() < deadline:
                async with asyncio.timeout(2 * _TIMEOUT), asyncio.TaskGroup() as calls:
                    load = calls.create_task(self._load(calls))
                    await asyncio.sleep(self._rng.uniform(0.5, 1.5))
                    await next(faults)()
                    await self._cluster.wait_online(timeout=_TIMEOUT)
                    load.cancel()
                await self._check()
                counts["rounds"] += 1
            watcher.cancel()
        assert all(counts[each] for each in ("reject", "raise", "repeats", "timers")), counts
        leaders = sum(counts[each] > 0 for each in RELEASES)
        assert leaders >= (3 if counts["rounds"] >= _ROUNDS_FOR_ALL else 2), counts
        return counts

    async def _check(self) -> None:
        model = self._model
        with suppress(TimeoutError):  # The model names what is missing.
            async with asyncio.timeout(_TIMEOUT):
                while model.missing_events():
                    self._has_event.clear()
                    await self._has_event.wait()
        model.check()
        for node in self._cluster:
            found = await self._statement_of(node)
            assert found == model.accounts, f"{node.name} has {found}, not {model.accounts}"

    async def _statement_of(self, node: ClusterNode) -> object:
        async with asyncio.timeout(_TIMEOUT):
            while True:
                try:
                    return await node.query(Bank.statement())
                except RequestFailed as error:
                    if error.kind != "QueryOffline":
                        raise
                await asyncio.sleep(0.1)

    # -- clients ------------------------------------------------------------------------------------

    async def _watch(self) -> None:
        async for event in self._events:
            self._model.on_event(event.value)
            self._has_event.set()

    async def _load(self, calls: asyncio.TaskGroup) -> None:
        rng, room = self._rng, asyncio.Semaphore(_MAX_IN_FLIGHT)
        while True:
            await room.acquire()
            roll = rng.random()
            if roll < 0.6:
                call = self._call(self._draw_order())
            elif roll < 0.85 or not self._keyed:
                self._keyed.append(self._draw_order())
                call = self._call_with_key(self._keyed[-1])
            else:
                among = rng.choice((self._keyed, self._keyed[-3:]))
                call = self._call_with_key(rng.choice(among))
            calls.create_task(call).add_done_callback(lambda _: room.release())
            await asyncio.sleep(rng.expovariate(_CALLS_PER_SECOND))

    def _draw_order(self) -> Order:
        rng = self._rng
        return Order(
            next(self._numbers),
            str(rng.randrange(_ACCOUNTS)),
            rng.choice(("return", "return", "return", "return", "reject", "raise")),
            rng.choice((None, None, None, "return", "return", "raise")),
        )

    async def _call_with_key(self, order: Order) -> None:
        timeout = _KEYED_TIMEOUT
        while True:
            try:
                await self._call(order, idempotency_key=str(order.number), timeout=timeout)
            except (Offline, OutcomeUnknown) as error:
                self._counts[f"retries after {type(error).__name__}"] += 1
                timeout *= 2
            else:
                return

    async def _call(self, order: Order, **options: Any) -> None:
        try:
            applied = await self._rng.choice(self._clients).execute(Bank.pay(order), **options)
        except (Rejected, CommandFailed) as error:
            ending = "raise" if isinstance(error, CommandFailed) else "reject"
            text = str(error).removeprefix("ZeroDivisionError: ")
            self._model.on_answer(order, ending, msgspec.json.decode(text, type=Receipt))
        else:
            assert applied == applied.result.log_index, f"{applied!r} ran for another index"
            self._model.on_answer(order, "return", applied.result)

    # -- faults -------------------------------------------------------------------------------------

    async def _choose_victim(self) -> ClusterNode:
        if self._counts["rounds"] < 2 or self._rng.random() < 0.6:
            return await self._cluster.leader(timeout=_TIMEOUT)
        return self._rng.choice(self._cluster.nodes)

    async def _go_on_without(self, victim: ClusterNode) -> None:
        others = [node for node in self._cluster if node is not victim]
        await self._cluster.leader(among=others, timeout=_TIMEOUT)
        await asyncio.sleep(self._rng.uniform(0, _MAX_EXTRA_OUTAGE))

    async def _kill(self) -> None:
        victim = await self._choose_victim()
        await self._kill_node(victim)
        await self._go_on_without(victim)
        await victim.start()

    async def _kill_node(self, node: ClusterNode) -> None:
        await node.kill()
        assert node.process.exit_status == -signal.SIGKILL, f"{node.name} exited on its own"
        self._counts["kills"] += 1

    async def _partition(self) -> None:
        victim = await self._choose_victim()
        self._cluster.partition([victim])
        await self._go_on_without(victim)
        self._cluster.heal()
        self._counts["partitions"] += 1

    async def _exchange_code(self) -> None:
        """Kill all members, and let each read its log and snapshots with its neighbour's code."""
        await asyncio.gather(*map(self._kill_node, self._cluster))
        for node in self._cluster:
            group = node.settings["group"]
            group["machine"] = _MACHINES[_MACHINES.index(group["machine"]) - 1]
        await asyncio.gather(*(node.start() for node in self._cluster))
        self._counts["exchanges of code"] += 1
