"""A volatile voter that closes passes the group's state on to a durable replica."""

import asyncio

from mosaik.groups import Consistency
from mosaik.machines import Counter
from tests.groups.counters import voters
from tests.support.fakes import FakeStore, fast
from tests.support.members import DISKLESS, Members, Settings
from tests.support.probes import replica_of
from tests.waiting import until


async def test_closing_sole_volatile_voter_waits_for_restarting_durable_learner(
    members: Members,
) -> None:
    """Both nodes restart one after the other, as in a rolling upgrade."""
    members.defaults = DISKLESS | Settings(consensus=fast(election_timeout=1.0))
    first = await members.add(host=await members.world.node(durable=False))
    second = await members.add()
    memory = await first.start(storage=FakeStore(durable=False))
    await memory.execute(Counter.Increment(7))
    learner = second.join()
    await replica_of(learner).state.online.until(bool)
    assert await learner.query(Counter.Value(), Consistency.STRONG) == 7
    assert voters(memory) == [first.peer]
    await second.stop()
    await until(lambda: not memory.bonds().contains_peer(second.peer))
    closing = asyncio.ensure_future(memory.close())
    learner = second.join()
    await closing
    assert await learner.query(Counter.Value(), Consistency.STRONG) == 7
    assert voters(learner) == [second.peer]
