"""What nodes report when voters restart under new identities."""

import asyncio

import pytest

from mosaik.groups import Consistency
from mosaik.machines import Counter
from mosaik.services.status.problems import cluster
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


@pytest.mark.slow
async def test_spare_that_cannot_reach_a_live_voter_becomes_ready(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster, "_PROMOTION_TIMEOUT", 1.0)
    consensus = {"max_voters": 3, "dead_voter_timeout": 3, "heartbeat_interval": 0.3}
    _, voter, _ = await members.form(3, consensus=consensus)
    spare = await members.add()
    members.world.hub.partition([voter.node.peer], [spare.node.peer])
    await spare.start()
    assert "awaiting_vote" in await remedies(spare)
    await asyncio.sleep(5)
    assert (await remedies(spare)).keys() & {"awaiting_vote", "member_unreachable"} == {
        "member_unreachable"
    }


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
