"""Requests that are newer than the machine version in force."""

import asyncio

import pytest

from mosaik import Consistency
from mosaik.errors import Offline, VersionNotInForce
from mosaik.replica.apply.versions.activation import VersionGate
from tests.groups.upgrades.support import (
    CONSENSUS,
    MANUAL_UPGRADE,
    V1,
    V2,
    AddV2,
    Cents,
    Clear,
    Total,
)
from tests.support.members import Member, Members
from tests.support.probes import applier_of, machine_host_of, requests_of
from tests.waiting import until


def do_nothing(*_: object) -> None:
    pass


@pytest.mark.slow
async def test_new_requests_are_refused_whichever_version_leads(members: Members) -> None:
    new, old = [await members.add(machine=code) for code in (V2, V1)]
    await members.form(2)
    for _ in range(2):
        last = new.group.log_position
        for call in (
            new.group.execute(Clear()),
            new.group.feed(AddV2(1, times=2)),
            new.group.execute_many([AddV2(1), Clear()]),
            new.group.execute(Clear(), idempotency_key="a"),
            new.group.query(Cents()),
            new.group.query(Cents(), Consistency.WEAK),
        ):
            with pytest.raises(VersionNotInForce, match="needs version 2"):
                await call
        assert new.group.log_position == last
        await new.group.execute(AddV2(1))
        await (await members.leader_first())[0].group.transfer_leadership()
    assert await old.group.query(Total()) == 2


async def test_refusal_does_not_affect_the_commands_around_it(members: Members) -> None:
    member = await members.start(machine=V1, consensus=MANUAL_UPGRADE)
    group = await member.restart(machine=V2)
    before, refused, after = map(group.execute, (AddV2(1), Clear(), AddV2(2)))
    with pytest.raises(VersionNotInForce):
        await refused
    assert [(await before).result, (await after).result] == [1, 3]
    assert requests_of(group).commands_pending == 0


async def upgradable(members: Members) -> list[Member]:
    """Return three nodes of version 2 with version 1 in force, the leader first."""
    *_, last = [await members.add(machine=code, consensus=MANUAL_UPGRADE) for code in (V2, V2, V1)]
    await members.form(3)
    await last.restart(machine=V2)
    await until(lambda: all(len(list(member.group.bonds())) == 2 for member in members))
    await last.group.query(Total())
    return await members.leader_first()


@pytest.mark.slow
async def test_lagging_follower_holds_a_new_command_and_keeps_the_order(members: Members) -> None:
    leader, follower, _ = await upgradable(members)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(applier_of(follower.group), "advance", do_nothing)
        await leader.group.upgrade()
        new, old = follower.group.execute(AddV2(1, times=2)), follower.group.execute(AddV2(1))
        await leader.group.query(Total())
        assert follower.group.machine_version == 1
    assert [(await new).result, (await old).result] == [200, 300]


@pytest.mark.slow
async def test_leader_that_has_not_applied_the_activation_accepts_new_commands(
    members: Members,
) -> None:
    leader, follower, _ = await upgradable(members)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(applier_of(leader.group), "advance", do_nothing)
        await follower.group.upgrade()
        assert (await follower.group.execute(AddV2(1, times=2))).result == 200
        assert leader.group.machine_version == 1


@pytest.mark.slow
async def test_leader_refuses_a_new_command_that_a_member_failed_to_check(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, follower, _ = await upgradable(members)
    monkeypatch.setattr(machine_host_of(follower.group).gate, "refusal", do_nothing)
    with pytest.raises(Offline, match="needs version 2"):
        await follower.group.execute(Clear())


async def test_new_command_in_the_log_is_skipped_also_by_a_replay_after_the_upgrade(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start(machine=V1, consensus=MANUAL_UPGRADE)
    group = await member.restart(machine=V2)
    monkeypatch.setattr(VersionGate, "refusal", do_nothing)
    outcomes = await asyncio.gather(
        *map(group.execute, (AddV2(1), Clear(), AddV2(2))),
        group._requests.execute(Clear()),
        return_exceptions=True,
    )
    assert [isinstance(each, VersionNotInForce) for each in outcomes] == [False, True, False, True]
    await group.upgrade()
    assert await (await member.restart(machine=V2)).query(Cents()) == 300


async def test_new_command_without_a_leader_is_offline(members: Members) -> None:
    member = await members.add()
    group = member.join(machine=V2, consensus=CONSENSUS | {"bootstrap_expect": 2})
    requests_of(group)._reads.timeout = 0.05
    with pytest.raises(Offline):
        await group.execute(Clear(), timeout=0.2)
    assert requests_of(group).commands_pending == 0
