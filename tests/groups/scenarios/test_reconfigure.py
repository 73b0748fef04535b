"""`Group.reconfigure` changes the settings on every member, and they last."""

import asyncio
from typing import Any

import pytest

from mosaik.errors import ConfigError, GroupError, OutcomeUnknown, QueryOffline, StorageMismatch
from mosaik.groups import Group
from mosaik.replica.bonds.connection import _Timing
from tests.replica.snapshots.sole_voter import ONE, VALUE
from tests.support.fakes import fast
from tests.support.members import Members
from tests.support.probes import bonds_of, replica_of, view_of
from tests.waiting import until


def timings(group: Group[Any, Any, Any]) -> list[_Timing]:
    return [timing for bond in bonds_of(group) for timing in bond._shared._timings]


@pytest.mark.slow
async def test_change_from_follower_reaches_core_and_runtime_of_every_member(
    members: Members,
) -> None:
    leader, follower, _ = await members.form(3)
    group_id, declared = leader.group.id, leader.group.config.consensus
    settings = await follower.group.reconfigure(
        heartbeat_interval=0.2, election_timeout=3, forward_timeout=7, query_timeout=8, max_voters=3
    )
    assert (round(settings.heartbeat_jitter, 6), settings.max_voters) == (0.06, 3)
    await until(lambda: all(member.group.settings == settings for member in members))
    for member in members:
        running: Any = replica_of(member.group)
        assert running.port.core._core.parameters.election_timeout == 3
        assert (running.requests._in_flight.timeout, running.requests._reads.timeout) == (7, 8)
        assert timings(member.group) == [_Timing.of(settings)] * 2
        assert (member.group.id, member.group.config.consensus) == (group_id, declared)
        assert (await member.group.inspect()).settings["election_timeout"] == 3


@pytest.mark.slow
async def test_change_survives_pruning_and_restart_and_reaches_new_member(members: Members) -> None:
    (first,) = await members.form(1, snapshots={"keep": 1})
    await first.group.reconfigure(heartbeat_interval=0.5, election_timeout=5, max_voters=1)
    index = [await first.group.execute(ONE) for _ in range(10)][-1]
    await first.group.snapshot()
    await until(lambda: (view := view_of(first.group)) and view.pruned_index >= index)
    await first.stop()
    await first.start()
    assert await first.group.query(VALUE) == 10
    assert first.group.settings.election_timeout == 5

    second = await members.add()
    await second.start()
    assert await second.group.query(VALUE) == 10
    assert second.group.settings == first.group.settings
    assert [timing.interval for timing in timings(first.group)] == [0.5]


@pytest.mark.slow
async def test_raising_max_voters_promotes_learner_and_lowering_it_is_refused(
    members: Members,
) -> None:
    (first,) = await members.form(1)
    await first.group.reconfigure(max_voters=1, heartbeat_interval=0.02, election_timeout=2)
    second = (await members.add()).join()
    await second.when().online()
    await second.reconfigure(max_voters=2)
    await until(lambda: replica_of(second).state.voter.value)
    with pytest.raises(ConfigError, match=r"below the number of voters \(2\).*remove"):
        await second.reconfigure(max_voters=1)


@pytest.mark.slow
async def test_concurrent_changes_are_validated_against_each_other(members: Members) -> None:
    _, one, other = await members.form(3)
    await one.group.reconfigure(election_timeout=5)
    outcomes = await asyncio.gather(
        one.group.reconfigure(heartbeat_interval=3),
        other.group.reconfigure(election_timeout=2),
        return_exceptions=True,
    )
    (error,) = [each for each in outcomes if isinstance(each, BaseException)]
    assert "must be longer than heartbeat_interval" in str(error)


@pytest.mark.slow
async def test_concurrent_changes_of_different_settings_are_both_kept(members: Members) -> None:
    _, one, other = await members.form(3)
    await asyncio.gather(
        one.group.reconfigure(query_timeout=3), other.group.reconfigure(forward_timeout=4)
    )
    settings = await one.group.reconfigure()
    assert (settings.query_timeout, settings.forward_timeout) == (3, 4)


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"heartbeat_interval": 9}, "must be longer than heartbeat_interval"),
        ({"query_timeout": "2"}, "must be a number of seconds"),
        ({"heartbeat_interval": 0.001, "election_timeout": 0.002}, "at least 0.1 s"),
        ({"query_timeout": 0.001}, "query_timeout .* at least 0.1 s"),
        ({"max_missed_heartbeats": 1}, "disconnect between two heartbeats"),
        ({"heartbeat_interval": 0.001}, "disconnect between two heartbeats"),
        ({"election_timeout_jitter": 500}, "election_timeout_jitter .* at most 60"),
    ],
)
async def test_invalid_change_is_refused_and_not_logged(
    members: Members, changes: dict[str, Any], message: str
) -> None:
    (member,) = await members.form(1)
    before = member.group.log_position
    with pytest.raises(ConfigError, match=message):
        await member.group.reconfigure(**changes)
    assert member.group.log_position == before


@pytest.mark.slow
async def test_without_quorum_new_timeouts_apply_and_change_is_unknown(members: Members) -> None:
    leader, *followers = await members.form(3)
    await leader.group.reconfigure(election_timeout=0.1, forward_timeout=0.1, query_timeout=0.13)
    for follower in followers:
        follower.node.crash()
    with pytest.raises(OutcomeUnknown, match=r"within 0\.5 s"):
        await leader.group.reconfigure(query_timeout=5)
    with pytest.raises(QueryOffline):
        await leader.group.query(VALUE)


async def test_restart_with_other_declared_timeout_names_reconfigure(members: Members) -> None:
    (member,) = await members.form(1)
    declared = member.group.config.consensus
    await member.stop()
    changed = fast(forward_timeout=declared.forward_timeout, query_timeout=5)
    with pytest.raises(GroupError, match=r"reconfigure\(query_timeout=") as raised:
        await member.start(consensus=changed)
    assert isinstance(raised.value.__cause__, StorageMismatch)
