"""What nodes report when voters restart under new identities."""

import asyncio

import pytest

from mosaik.groups import Consistency, Observer
from mosaik.machines import Counter
from mosaik.replica import state
from tests.groups.counters import voters
from tests.services.status.reports import codes, report_with
from tests.support.members import Member, Members


async def remedies(member: Member) -> dict[str, str]:
    return {each.code: each.remedy for each in (await member.group.inspect()).problems}


@pytest.mark.slow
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
    monkeypatch.setattr(state, "_PROMOTION_TIMEOUT", 1.0)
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


@pytest.mark.slow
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


@pytest.mark.slow
@pytest.mark.parametrize("storage", ["memory", "sqlite"])
async def test_new_member_of_a_volatile_group_is_online_only_once_it_votes(
    members: Members, storage: str
) -> None:
    """A promotion takes less than an election timeout here, so it precedes the removal of the old voter."""
    await members.form(3, storage="memory", consensus={"dead_voter_timeout": 2})
    for count, old in enumerate([*members], 1):
        assert (await old.group.execute(Counter.Increment(1))).result == count
        old.node.crash()
        new = await members.start(storage=storage)
        assert new.peer in voters(new.group)
        assert len(voters(new.group)) == 3
    assert await new.group.query(Counter.Value()) == 3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("storage", "consensus"),
    [("memory", {"leadership": Observer()}), ("memory", {"max_voters": 3}), ("sqlite", {})],
    ids=["observer", "beyond max_voters", "durable group"],
)
async def test_online_does_not_wait_for_a_vote(members: Members, storage: str, consensus) -> None:
    await members.form(3, storage=storage, consensus={"max_voters": consensus.get("max_voters", 5)})
    new = await members.start(consensus=consensus)
    assert not new.group.when().voter().done()


async def test_wait_for_a_vote_that_never_comes_ends(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(state, "_PROMOTION_TIMEOUT", 1.0)
    consensus = {"max_voters": 3, "dead_voter_timeout": 3, "heartbeat_interval": 0.3}
    _, voter, _ = await members.form(3, storage="memory", consensus=consensus)
    spare = await members.add()
    members.world.hub.partition([voter.node.peer], [spare.node.peer])
    online = spare.join().when().online()
    await report_with(spare.group, lambda it: "awaiting_vote" in codes(it))
    assert spare.group.when().offline().done()
    assert not online.done()
    await online
    assert "awaiting_vote" not in await remedies(spare)
