"""Voters to inspect, a machine that breaks them, and their reports."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from mosaik.groups import GroupReport
from mosaik.machines import ApplyContext, Counter
from tests.groups.counters import CounterGroup, join, settle
from tests.support.fakes import FakeNode, FakeStore, World, fast

SECRET = "hunter2"
Replica = tuple[FakeNode, FakeStore, CounterGroup]


async def three(world: World) -> list[Replica]:
    """Start three voters whose leader is stable on a loaded machine. The leader comes first."""
    config = fast(bootstrap_expect=3, election_timeout=1.0, max_missed_heartbeats=200)
    places = [(await world.node(), FakeStore()) for _ in range(3)]
    replicas = [(node, store, join(node, store, config)) for node, store in places]
    await settle([group for _, _, group in replicas])
    return sorted(replicas, key=lambda each: not each[2].is_leader)


async def report_with(group: CounterGroup, holds: Callable[[GroupReport], object]) -> GroupReport:
    async with asyncio.timeout(20):
        while not holds(report := await group.inspect()):
            await asyncio.sleep(0.005)  # No event covers a whole report.
    return report


def codes(report: GroupReport) -> list[str]:
    return [each.code for each in report.problems]


class Broken(Counter):
    def apply(self, command: Counter.Increment | Counter.Reset, context: ApplyContext) -> int:
        raise ValueError(SECRET)
