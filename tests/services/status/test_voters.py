"""The problems of a group's voters as a whole: two cannot reach each other, or some were dropped."""

import asyncio

import pytest

from mosaik.cli.cluster.status import _find_obstacle
from mosaik.machines import Counter
from mosaik.services.status.problems.members import CONNECT_SECONDS
from tests.services.status.reports import codes, report_with
from tests.support.fakes import fast
from tests.support.members import DISKLESS, Member, Members, Settings
from tests.support.probes import view_of
from tests.waiting import until

#: Slow heartbeats, so that virtual time passes quickly.
CALM = DISKLESS | Settings(
    consensus=fast(
        heartbeat_interval=0.5, election_timeout=2.0, forward_timeout=10, dead_voter_timeout=20
    )
)


async def voters_reach(member: Member, count: int) -> None:
    def has_count() -> bool:
        view = view_of(member.group)
        return view is not None and len(view.configuration.voters) == count

    await until(has_count, 120)


@pytest.mark.slow
async def test_leader_names_two_running_voters_that_cannot_reach_each_other(
    members: Members,
) -> None:
    leader, one, other = await members.form(3, CALM)
    members.world.hub.separate(one.peer, other.peer)
    await asyncio.sleep(4 * CONNECT_SECONDS)
    report = await leader.group.inspect()
    (problem,) = report.problems
    assert problem.code == "voters_disconnected"
    for each in one, other:
        assert f"{each.peer.short} at {each.addresses[0]}" in problem.message
    assert _find_obstacle(report, 3, 0) == problem.message
    assert all([(await group.inspect()).online for group in members.groups]), (
        "readiness is not affected"
    )
    members.world.hub.heal()
    await report_with(leader.group, lambda each: _find_obstacle(each, 3, 0) is None)


@pytest.mark.slow
async def test_link_that_was_lost_a_moment_ago_is_no_problem(members: Members) -> None:
    leader, one, other = await members.form(3, CALM)
    await asyncio.sleep(2 * CONNECT_SECONDS)
    members.world.hub.separate(one.peer, other.peer)
    report = await report_with(leader.group, lambda it: any(m.unconnected for m in it.members))
    assert not report.problems


@pytest.mark.slow
async def test_voter_that_has_just_returned_is_no_problem_but_holds_up_the_next_restart(
    members: Members,
) -> None:
    leader, one, other = await members.form(3, CALM)
    await other.stop()
    await asyncio.sleep(2 * CONNECT_SECONDS)
    assert "voters_disconnected" not in codes(await leader.group.inspect())
    members.world.hub.separate(one.peer, other.peer)
    await other.start()
    report = await leader.group.inspect()
    assert not report.problems
    assert "not connected to each other yet" in (_find_obstacle(report, 3, 0) or "")


@pytest.mark.slow
async def test_learner_that_cannot_reach_a_voter_is_no_problem(members: Members) -> None:
    settings = CALM | Settings(
        consensus=fast(heartbeat_interval=0.5, election_timeout=2.0, max_voters=2)
    )
    leader, follower = await members.form(2, settings)
    learner = await members.start()
    members.world.hub.separate(follower.peer, learner.peer)
    await asyncio.sleep(4 * CONNECT_SECONDS)
    report = await leader.group.inspect()
    assert (report.problems, _find_obstacle(report, 2, 0)) == ((), None)


@pytest.mark.slow
async def test_group_reports_dropped_voters_until_all_are_back(members: Members) -> None:
    *stayers, fourth, fifth = await members.form(5, CALM)
    await asyncio.gather(fourth.stop(), fifth.stop())
    await voters_reach(stayers[0], 3)
    # The log has the count, so it outlasts a restart of every member.
    await members.stop()
    await asyncio.gather(*(each.start() for each in stayers))
    for member in stayers:
        report = await report_with(member.group, lambda it: codes(it) == ["voters_dropped"])
        assert "3 of 5 voters" in report.problems[0].message
    await report_with(stayers[0].group, lambda it: _find_obstacle(it, 3, 0) is None)
    await fourth.start()
    await voters_reach(stayers[0], 4)
    assert "4 of 5 voters" in (await stayers[0].group.inspect()).problems[0].message
    await fifth.start()
    await voters_reach(stayers[0], 5)
    await fifth.group.leave()
    await voters_reach(stayers[0], 4)
    assert not (await stayers[0].group.inspect()).problems


async def test_lower_max_voters_ends_the_problem_but_another_setting_does_not(
    members: Members,
) -> None:
    leader, *_, last = await members.form(4, CALM)
    await last.stop()
    await voters_reach(leader, 3)
    await leader.group.reconfigure(query_timeout=3)
    assert codes(await leader.group.inspect()) == ["voters_dropped"]
    await leader.group.reconfigure(max_voters=3)
    assert not (await leader.group.inspect()).problems


@pytest.mark.slow
@pytest.mark.parametrize("way", ["leave", "remove"])
async def test_group_that_was_made_smaller_on_request_reports_nothing(
    members: Members, way: str
) -> None:
    leader, *_, last = await members.form(5, CALM)
    if way == "leave":
        await last.group.leave()
    else:
        await last.stop()
        await leader.group.remove(last.peer)
    await leader.group.execute(Counter.Increment(1))
    assert not (await leader.group.inspect()).problems


@pytest.mark.slow
async def test_group_that_keeps_its_expected_voters_reports_no_drop(members: Members) -> None:
    leader, *_ = await members.form(3, CALM)
    extra = await members.start()
    await voters_reach(leader, 4)
    await extra.stop()
    await voters_reach(leader, 3)
    assert not (await leader.group.inspect()).problems
