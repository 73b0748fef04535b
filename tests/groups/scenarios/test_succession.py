"""What nodes report when voters restart under new identities."""

import asyncio

import pytest

from mosaik.groups import Consistency
from mosaik.machines import Counter
from tests.support.members import Member, Members


async def remedies(member: Member) -> dict[str, str]:
    return {each.code: each.remedy for each in (await member.group.inspect()).problems}


async def test_learner_awaits_a_dead_voters_place_unless_it_has_been_ready(
    members: Members,
) -> None:
    _, first, second = await members.form(3, consensus={"max_voters": 3, "dead_voter_timeout": 3})
    first.node.crash()
    successor, spare = await members.add(), await members.add()
    await successor.start()
    await spare.start()
    assert "awaiting_vote" in await remedies(successor)
    await successor.group.when().voter()
    assert "awaiting_vote" not in await remedies(successor)
    second.node.crash()
    found = await remedies(spare)
    assert "member_unreachable" in found
    assert "awaiting_vote" not in found


async def test_restarted_majority_is_reported_everywhere_with_a_remedy_that_works(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    survivor, *others = await members.form(
        3, storage="memory", consensus={"heartbeat_interval": 0.3, "forward_timeout": 1}
    )
    await survivor.group.execute(Counter.Increment(1))
    for each in others:
        each.node.crash()
    running = [survivor, await members.add(), await members.add()]
    for each in running[1:]:
        each.join()
    await asyncio.sleep(12)  # Virtual time, in which the newcomers give up and try again.
    for each in running:
        found = await remedies(each)
        assert "stop all nodes" in found["majority_restarted"]
        assert "mosaik recover" not in str(found)
    assert caplog.text.count("probably restarted") == len(running)
    assert "mosaik recover" not in caplog.text
    assert await survivor.group.query(Counter.Value(), Consistency.WEAK) == 1
    await asyncio.gather(*(each.stop() for each in running))
    await asyncio.gather(*(each.start() for each in running))
    assert await survivor.group.query(Counter.Value(), Consistency.STRONG) == 0
