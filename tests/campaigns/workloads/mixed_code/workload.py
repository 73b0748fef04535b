"""The clients of the bank, and the faults.

Every call is repeated until it has an answer, so the model has no unknown outcomes. Nothing repairs the
group: a killed member is only started again, and one that exits on its own fails the run.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from itertools import count
from typing import Any, Final

import msgspec

from mosaik.coordination import watch
from mosaik.errors import CommandFailed, Offline, OutcomeUnknown, Rejected
from mosaik.testing import ClusterNode, RequestFailed
from tests.campaigns.faults import Fault, failed_node, kill
from tests.campaigns.workload import Workload
from tests.campaigns.workloads.mixed_code import machines
from tests.campaigns.workloads.mixed_code.machines import Bank, Order, Receipt
from tests.campaigns.workloads.mixed_code.model import RELEASES, Model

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


class MixedCode(Workload):
    """Payments, whose results, errors, events and rows must match the model. It needs two faults."""

    name = "mixed-code"
    snapshots = {"entries": 200}
    timeout = _TIMEOUT
    round_timeout = 2 * _TIMEOUT

    def __init__(self) -> None:
        self._model: Final = Model()
        self._numbers: Final = count(1)
        self._keyed: Final[list[Order]] = []
        self._has_event: Final = asyncio.Event()

    async def prepare(self, stack: AsyncExitStack) -> None:
        self.counts = self._model.counts
        for node, machine in zip(self.cluster, _MACHINES, strict=True):
            self.group.section(node)["machine"] = machine

    async def open(self, stack: AsyncExitStack) -> None:
        self._clients = [self.group.client(beside=node) for node in self.cluster]
        for client in self._clients:
            stack.push_async_callback(client.close)
        self._watching = await stack.enter_async_context(AsyncExitStack())
        self.campaign.spawn(self._watching, self._watch())

    async def finish(self) -> None:
        await self._watching.aclose()
        counts = self.counts
        assert all(counts[each] for each in ("reject", "raise", "repeats", "timers")), counts
        leaders = sum(counts[each] > 0 for each in RELEASES)
        assert leaders >= (3 if counts["faults"] >= _ROUNDS_FOR_ALL else 2), counts

    async def check(self) -> None:
        model = self._model
        with suppress(TimeoutError):  # The model names what is missing.
            async with asyncio.timeout(_TIMEOUT):
                while model.missing_events():
                    self._has_event.clear()
                    await self._has_event.wait()
        model.check()
        for node in self.cluster:
            found = await self._statement_of(node)
            assert found == model.accounts, f"{node.name} has {found}, not {model.accounts}"

    async def _statement_of(self, node: ClusterNode) -> object:
        async with asyncio.timeout(_TIMEOUT):
            while True:
                try:
                    return await self.group.through(node).query(Bank.statement())
                except RequestFailed as error:
                    if error.kind != "QueryOffline":
                        raise
                await asyncio.sleep(0.1)

    # -- clients ------------------------------------------------------------------------------------

    async def _watch(self) -> None:
        async for event in watch(self._clients[0], type=Receipt, since=0, timeout=_TIMEOUT):
            self._model.on_event(event.value)
            self._has_event.set()

    @asynccontextmanager
    async def load(self) -> AsyncGenerator[None]:
        async with asyncio.TaskGroup() as calls:
            starter = calls.create_task(self._start_calls(calls))
            yield
            starter.cancel()

    async def _start_calls(self, calls: asyncio.TaskGroup) -> None:
        rng, room = self.rng, asyncio.Semaphore(_MAX_IN_FLIGHT)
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
            await self.think(rng.expovariate(_CALLS_PER_SECOND))

    def _draw_order(self) -> Order:
        rng = self.rng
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
                self.counts[f"retries after {type(error).__name__}"] += 1
                timeout *= 2
            else:
                return

    async def _call(self, order: Order, **options: Any) -> None:
        try:
            applied = await self.rng.choice(self._clients).execute(Bank.pay(order), **options)
        except (Rejected, CommandFailed) as error:
            ending = "raise" if isinstance(error, CommandFailed) else "reject"
            text = str(error).removeprefix("ZeroDivisionError: ")
            self._model.on_answer(order, ending, msgspec.json.decode(text, type=Receipt))
        else:
            assert applied == applied.result.log_index, f"{applied!r} ran for another index"
            self._model.on_answer(order, "return", applied.result)

    # -- faults -------------------------------------------------------------------------------------

    async def warm_up(self) -> None:
        await asyncio.sleep(self.fault_rng.uniform(0.5, 1.5))

    async def faults(self) -> AsyncGenerator[Fault]:
        outages = [Fault(each, partial(self._fail_one, each)) for each in ("kill", "partition")]
        exchange = Fault("exchange of code", self._exchange_code)
        for fault in self.campaign.in_turn((*outages, exchange, *outages)):
            yield fault

    async def _fail_one(self, fault: str) -> None:
        rng = self.fault_rng
        is_leader = self.counts["faults"] < 2 or rng.random() < 0.6
        victim = await self.group.leader() if is_leader else rng.choice(self.cluster.nodes)
        async with failed_node(self.group, victim, fault):
            await asyncio.sleep(rng.uniform(0, _MAX_EXTRA_OUTAGE))

    async def _exchange_code(self) -> None:
        """Kill all members, and let each read its log and snapshots with its neighbour's code."""
        await kill(*self.cluster)
        for section in map(self.group.section, self.cluster):
            section["machine"] = _MACHINES[_MACHINES.index(section["machine"]) - 1]
        await self.cluster.start()
