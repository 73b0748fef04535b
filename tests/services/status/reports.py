"""Voters to inspect, a machine that breaks them, and their reports."""

import asyncio
from collections.abc import Callable

from mosaik.groups import GroupReport
from mosaik.machines import ApplyContext, Counter
from tests.support.members import AnyGroup

SECRET = "hunter2"


async def report_with(group: AnyGroup, holds: Callable[[GroupReport], object]) -> GroupReport:
    async with asyncio.timeout(20):
        while not holds(report := await group.inspect()):
            await asyncio.sleep(0.005)  # No event covers a whole report.
    return report


def codes(report: GroupReport) -> list[str]:
    return [each.code for each in report.problems]


class Broken(Counter):
    def apply(self, command: Counter.Increment | Counter.Reset, context: ApplyContext) -> int:
        raise ValueError(SECRET)
