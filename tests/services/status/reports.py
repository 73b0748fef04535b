"""Voters to inspect, a machine that breaks them, and their reports."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from mosaik.groups import GroupReport
from mosaik.machines import ApplyContext, Counter
from tests.support.fakes import fast
from tests.support.members import DISKLESS, AnyGroup, Settings

SECRET = "hunter2"
#: Voters whose leader is stable on a loaded machine.
STABLE: Final = DISKLESS | Settings(consensus=fast(election_timeout=1.0, max_missed_heartbeats=200))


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
