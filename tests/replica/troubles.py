"""Observes the retries and the problems of a replica."""

from __future__ import annotations

from tests.replica.snapshots.harness import AnyGroup
from tests.waiting import until


async def until_retried(group: AnyGroup, counter: str) -> None:
    counters = group._running.activity.counters
    await until(lambda: getattr(counters, counter) > 4 or group._running.has_ended)
    assert group._running.cause is None


async def problems_of(group: AnyGroup) -> dict[str, str]:
    return {each.code: each.message for each in (await group.inspect()).problems}
