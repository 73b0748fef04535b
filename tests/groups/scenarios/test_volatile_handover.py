"""A volatile voter that closes passes the group's state on to a durable replica."""

from __future__ import annotations

import asyncio

from mosaik.groups import Consistency
from mosaik.machines import Counter
from tests.groups.counters import join, voters
from tests.support.fakes import FakeStore, World, fast
from tests.waiting import until


async def test_closing_sole_volatile_voter_waits_for_restarting_durable_learner(
    world: World,
) -> None:
    """Both nodes restart one after the other, as in a rolling upgrade."""
    first, second, disk = await world.node(durable=False), await world.node(), FakeStore()
    config = fast(election_timeout=1.0)
    memory = join(first, FakeStore(durable=False), config)
    await memory.when().online()
    await memory.execute(Counter.Increment(7))
    learner = join(second, disk, config)
    await learner.when().online()
    assert await learner.query(Counter.Value(), Consistency.STRONG) == 7
    assert voters(memory) == [first.peer]
    await learner.close()
    await until(lambda: not memory.bonds().contains_peer(second.peer))
    closing = asyncio.ensure_future(memory.close())
    learner = join(second, disk, config)
    await closing
    assert await learner.query(Counter.Value(), Consistency.STRONG) == 7
    assert voters(learner) == [second.peer]
    await learner.close()
