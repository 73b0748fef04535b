"""Observes the retries and the problems of a replica."""

from tests.support.members import AnyGroup
from tests.support.probes import counters_of, replica_of
from tests.waiting import until


async def until_retried(group: AnyGroup, counter: str) -> None:
    counters = counters_of(group)
    await until(lambda: getattr(counters, counter) > 4 or replica_of(group).has_ended)
    assert replica_of(group).cause is None


async def problems_of(group: AnyGroup) -> dict[str, str]:
    return {each.code: each.message for each in (await group.inspect()).problems}
