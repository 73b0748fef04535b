"""The calls of `Client` are applied once and are linearizable, while leaders fail.

A paused leader finds its timers expired and steps down. A *suspended* one does not, because its monotonic
clock stops too, as in a virtual machine. Only the confirmation of each strong query then prevents a stale
read. A test removes that confirmation and sees the stale read.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, suppress
from functools import partial
from itertools import count
from typing import Any, Final

from mosaik import Client
from mosaik.errors import Offline, OutcomeUnknown, QueryOffline
from mosaik.machines import Counter
from mosaik.machines.key_value import Delete, Get, Put, Transaction
from mosaik.testing import Recorder
from mosaik.testing.linearizability import assert_linearizable
from tests.campaigns.faults import (
    LEADER_FAULTS,
    Fault,
    failed_leader,
)
from tests.campaigns.workload import FREQUENT_SNAPSHOTS, Caller, Workload
from tests.campaigns.workloads.clients import key_value
from tests.processes.support import suspension
from tests.testing.linearizability.key_value_model import KeyValueModel
from tests.testing.linearizability.vacuity import assert_not_vacuous

#: The calls that must complete before a fault, and again under the new leader.
_CALLS_PER_PHASE: Final = 60
#: The keys in use at a time. Half of them are replaced at each fault, as in `kills`.
_KEYS: Final = 4


class ClientCounter(Workload):
    """Leaders are killed while clients increment a counter, which must be exact."""

    name = "clients-counter"
    machine = "mosaik.machines:Counter"
    snapshots = FREQUENT_SNAPSHOTS
    instrumented = False

    def __init__(self) -> None:
        self._results: Final[list[int]] = []
        self._is_resting = False

    async def open(self, stack: AsyncExitStack) -> None:
        self._clients = [await stack.enter_async_context(self.group.client()) for _ in range(4)]

    def callers(self) -> list[Caller]:
        return [partial(self._increment, client) for client in self._clients * 4]

    async def _increment(self, client: Client[Any, Any, Any]) -> None:
        if self._is_resting or self.campaign.target is not self.group:
            await self.think(0.2)
        self._results.append((await client.execute(Counter.Increment())).result)

    async def warm_up(self) -> None:
        target = len(self._results) + _CALLS_PER_PHASE
        await self.group.until(lambda: len(self._results) >= target)

    async def faults(self) -> AsyncGenerator[Fault]:
        for fault in self.campaign.in_turn([Fault("leader kill", self._kill_leader)]):
            yield fault

    async def _kill_leader(self) -> None:
        await asyncio.sleep(self.fault_rng.uniform(0, 0.02))  # vary the moment of the kill
        async with failed_leader(self.group, "kill"):
            await self.warm_up()
            self._is_resting = True  # Leave the processor to the node that restarts.
        self._is_resting = False

    async def check(self) -> None:
        results = self._results
        value = self.counts["increments"] = await self._clients[0].query(Counter.Value())
        assert value == len(results), f"{len(results)} increments made the counter {value}"
        assert sorted(results) == list(range(1, value + 1)), "an increment had another one's result"


class ClientHistory(Workload):
    """Random operations on a few keys are linearizable while leaders fail or are suspended.

    Each node has a client on its side of every partition. One task of each client only reads, so
    that a blocked write does not keep it from reading a deposed leader's state.
    """

    name = "clients-history"
    machine = f"{key_value.__name__}:small"
    wrapper = suspension.WRAPPER
    runs_alone = "its nodes need a wrapper"

    def __init__(self) -> None:
        self.recorder: Final = Recorder(key_of=KeyValueModel.key_of)
        self.leader_changes: Final[list[tuple[float, float]]] = []
        self._values: Final = (b"%d" % number for number in count())
        self._known: Final[dict[str, bytes | None]] = {}

    async def prepare(self, stack: AsyncExitStack) -> None:
        if self.campaign.seed % 2:
            for settings in self.group.settings.values():
                settings["snapshots"] = FREQUENT_SNAPSHOTS

    async def open(self, stack: AsyncExitStack) -> None:
        self._clients = {it.name: self.group.client(beside=it, timeout=5) for it in self.cluster}
        for client in self._clients.values():
            stack.push_async_callback(client.close)

    def callers(self) -> list[Caller]:
        return [
            partial(self._call, client, f"{name}/{task}", only_reads=task == 0)
            for name, client in self._clients.items()
            for task in range(3)
        ]

    async def _call(self, client: Client[Any, Any, Any], name: str, *, only_reads: bool) -> None:
        await asyncio.sleep(self.rng.uniform(0, 0.02))  # leave the processor to the nodes
        slot, draw = self.rng.randrange(_KEYS), self.rng.random()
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
        self.counts["calls"] += 1

    async def warm_up(self) -> None:
        target = self.counts["calls"] + _CALLS_PER_PHASE
        await self.group.until(lambda: self.counts["calls"] >= target)

    async def faults(self) -> AsyncGenerator[Fault]:
        for fault in self.campaign.in_turn((*LEADER_FAULTS, "suspend")):
            yield Fault(fault, partial(self._inject, fault))

    async def _inject(self, fault: str) -> None:
        began = self.recorder.history.mark()
        async with failed_leader(self.group, fault):
            self.leader_changes.append((began, self.recorder.history.mark()))
            await self.warm_up()

    async def recover(self) -> None:
        await self.warm_up()

    async def finish(self) -> None:
        operations = self.recorder.history.operations()
        assert_linearizable(operations, KeyValueModel())
        assert_not_vacuous(
            operations,
            self.leader_changes,
            is_read=lambda each: isinstance(each.input, Get),
            is_exchange=lambda each: isinstance(each.input, Transaction),
            succeeded=lambda each: each.output is not None,
        )
        self.counts["operations"] = len(operations)
        self.counts["unknown"] = sum(each.ended is None for each in operations)
