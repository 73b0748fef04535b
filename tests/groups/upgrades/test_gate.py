"""Requests that are newer than the machine version in force."""

from __future__ import annotations

import asyncio

import pytest

from mosaik import Consistency
from mosaik.errors import Offline, VersionNotInForce
from mosaik.replica.apply.versions.activation import VersionGate
from tests.groups.upgrades.support import V1, V2, AddV2, Cents, Clear, Node, Nodes, Total
from tests.support.probes import applier_of, machine_host_of, requests_of
from tests.waiting import until


def do_nothing(*_: object) -> None:
    pass


async def test_new_requests_are_refused_whichever_version_leads(nodes: Nodes) -> None:
    new, old = await nodes.form(V2(), V1())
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
        await (await nodes.by_role())[0].group.transfer_leadership()
    assert await old.group.query(Total()) == 2


async def test_refusal_does_not_affect_the_commands_around_it(nodes: Nodes) -> None:
    (node,) = await nodes.form(V1(), auto_upgrade=False)
    group = await node.restart(V2())
    before, refused, after = map(group.execute, (AddV2(1), Clear(), AddV2(2)))
    with pytest.raises(VersionNotInForce):
        await refused
    assert [(await before).result, (await after).result] == [1, 3]
    assert requests_of(group).commands_pending == 0


async def upgradable(nodes: Nodes) -> list[Node]:
    """Return three nodes of version 2 with version 1 in force, the leader first."""
    *_, last = await nodes.form(V2(), V2(), V1(), auto_upgrade=False)
    await last.restart(V2())
    await until(lambda: all(len(list(node.group.bonds())) == 2 for node in nodes))
    await last.group.query(Total())
    return await nodes.by_role()


@pytest.mark.slow
async def test_lagging_follower_holds_a_new_command_and_keeps_the_order(nodes: Nodes) -> None:
    leader, follower, _ = await upgradable(nodes)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(applier_of(follower.group), "advance", do_nothing)
        await leader.group.upgrade()
        new, old = follower.group.execute(AddV2(1, times=2)), follower.group.execute(AddV2(1))
        await leader.group.query(Total())
        assert follower.group.machine_version == 1
    assert [(await new).result, (await old).result] == [200, 300]


@pytest.mark.slow
async def test_leader_that_has_not_applied_the_activation_accepts_new_commands(
    nodes: Nodes,
) -> None:
    leader, follower, _ = await upgradable(nodes)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(applier_of(leader.group), "advance", do_nothing)
        await follower.group.upgrade()
        assert (await follower.group.execute(AddV2(1, times=2))).result == 200
        assert leader.group.machine_version == 1


@pytest.mark.slow
async def test_leader_refuses_a_new_command_that_a_member_failed_to_check(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, follower, _ = await upgradable(nodes)
    monkeypatch.setattr(machine_host_of(follower.group).gate, "refusal", do_nothing)
    with pytest.raises(Offline, match="needs version 2"):
        await follower.group.execute(Clear())


async def test_new_command_in_the_log_is_skipped_also_by_a_replay_after_the_upgrade(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    (node,) = await nodes.form(V1(), auto_upgrade=False)
    group = await node.restart(V2())
    monkeypatch.setattr(VersionGate, "refusal", do_nothing)
    outcomes = await asyncio.gather(
        *map(group.execute, (AddV2(1), Clear(), AddV2(2))),
        group._requests.execute(Clear()),
        return_exceptions=True,
    )
    assert [isinstance(each, VersionNotInForce) for each in outcomes] == [False, True, False, True]
    await group.upgrade()
    assert await (await node.restart(V2())).query(Cents()) == 300


async def test_new_command_without_a_leader_is_offline(nodes: Nodes) -> None:
    node = await nodes.add()
    group = node.start(V2(), bootstrap_expect=2)
    requests_of(group)._reads.timeout = 0.05
    with pytest.raises(Offline):
        await group.execute(Clear(), timeout=0.2)
    assert requests_of(group).commands_pending == 0
