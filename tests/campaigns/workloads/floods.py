"""Clients offer more than the group can apply, while its leader fails.

A thousand callers on two clients offer twice what the group can apply before their timeout. The leader is
paused, cut off and killed.
"""

import time
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack
from functools import partial
from itertools import count
from typing import Any, Final

from mosaik import Client, Machine, command, query
from mosaik.errors import Offline, OutcomeUnknown
from mosaik.testing import assert_replicas_agree
from tests.campaigns.faults import LEADER_FAULTS, Fault, failed_leader
from tests.campaigns.workload import Caller, Workload

#: The callers together wait for twice as much work as the leader can do before their timeout.
_COMMAND_SECONDS: Final = 0.004
_CALL_TIMEOUT: Final = 2.0
_CLIENTS: Final = 2
_CALLERS_PER_CLIENT: Final = 500
#: The calls that must be acknowledged, and those that must be refused, before a fault and after it.
_CALLS_PER_PHASE: Final = 100
_PAGE: Final = 1000


class Arrivals(Machine, name="arrivals"):
    numbers: dict[int, int] = {}

    @command
    def add(self, number: int) -> None:
        time.sleep(_COMMAND_SECONDS)  # Computing would take the processor from the other members.
        self.numbers[len(self.numbers)] = number

    @query
    def page(self, start: int) -> list[int]:
        return [self.numbers[at] for at in range(start, min(start + _PAGE, len(self.numbers)))]


class Floods(Workload):
    """An acknowledged command is applied once and in its client's order, and a refused one never.

    The flood runs only in this workload's own rounds. It blocks the event loop of a process that
    the other workloads share, so it is also a fault for them.
    """

    name = "floods"
    machine = f"{__name__}:{Arrivals.__name__}"

    def __init__(self) -> None:
        self._numbers: Final = count()
        self._refused: Final[set[int]] = set()
        self._acknowledged: Final[list[list[int]]] = [[] for _ in range(_CLIENTS)]
        #: The position of each applied command, by its number.
        self._positions: Final[dict[int, int]] = {}

    async def open(self, stack: AsyncExitStack) -> None:
        self._bystander = await stack.enter_async_context(self.group.client())
        self._clients = [
            await stack.enter_async_context(self.group.client(timeout=_CALL_TIMEOUT))
            for _ in range(_CLIENTS)
        ]

    def callers(self) -> list[Caller]:
        is_flooding = self.campaign.target is self.group
        callers: list[Caller] = [
            partial(self._call, client, acknowledged)
            for client, acknowledged in zip(self._clients, self._acknowledged, strict=True)
        ]
        return callers * (_CALLERS_PER_CLIENT if is_flooding else 1)

    async def _call(self, client: Client[Any, Any, Any], acknowledged: list[int]) -> None:
        await self.think(0.05)
        number = next(self._numbers)
        try:
            await client.execute(Arrivals.add(number))
        except Offline:
            self._refused.add(number)
            self.counts["refused"] += 1
        except OutcomeUnknown:
            self.counts["unknown"] += 1
        else:
            acknowledged.append(number)
            self.counts["acknowledged"] += 1

    async def warm_up(self) -> None:
        targets = {key: self.counts[key] + _CALLS_PER_PHASE for key in ("acknowledged", "refused")}
        await self.group.until(lambda: all(self.counts[key] >= targets[key] for key in targets))
        await self._bystander.execute(Arrivals.add(next(self._numbers)))

    async def faults(self) -> AsyncGenerator[Fault]:
        for fault in self.campaign.in_turn(LEADER_FAULTS):
            yield Fault(fault, partial(self._inject, fault))

    async def _inject(self, fault: str) -> None:
        async with failed_leader(self.group, fault):
            await self.warm_up()

    async def check(self) -> None:
        positions = self._positions
        while page := await self._bystander.query(Arrivals.page(len(positions))):
            for number in page:
                assert number not in positions, f"command {number} was applied twice"
                positions[number] = len(positions)
        assert self._refused.isdisjoint(positions), "a refused command was applied"
        for acknowledged in self._acknowledged:
            assert positions.keys() >= set(acknowledged), "an acknowledged command was lost"
            order = [positions[number] for number in sorted(acknowledged)]
            assert order == sorted(order), "the commands of a client changed their order"

    async def finish(self) -> None:
        await assert_replicas_agree(map(self.group.through, self.cluster))
