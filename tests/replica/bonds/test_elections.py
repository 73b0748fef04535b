"""The limit on the concurrent elections of a node's groups."""

import asyncio

import pytest

from tests.replica.bonds.many_groups import join_many
from tests.support.fakes import fast
from tests.support.members import Members
from tests.support.probes import driver_of, mesh_of, replica_of
from tests.waiting import leave_time, until

CONFIG = fast(bootstrap_expect=3, election_timeout=0.3, max_missed_heartbeats=10_000)


def drop(bond: object, message: object) -> None:
    """Stand in for `Driver.on_message`."""


async def test_voter_without_turn_votes_but_does_not_campaign(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    groups = await join_many(members, [await members.world.node() for _ in range(3)], 1, CONFIG)
    await asyncio.gather(*(each.when().online() for each in groups))
    await until(lambda: any(each.is_leader for each in groups), 20)
    leader, chosen, other = sorted(groups, key=lambda each: not each.is_leader)
    for each in (chosen, other):
        monkeypatch.setattr(mesh_of(each).peering.elections, "_limit", 0)
    with monkeypatch.context() as patch:  # The first campaign needs no turn, so it must fail.
        for each in (chosen, other):
            patch.setattr(driver_of(each), "on_message", drop)
        replica_of(leader).request_stop()
        await until(
            lambda: all(driver_of(each)._quiescence.is_waiting for each in (chosen, other)),
            20,
        )
        await leave_time(CONFIG.election_timeout + CONFIG.election_timeout_jitter)
    driver_of(other)._expire()  # a step after its timer has expired
    await leave_time(0.1)
    assert chosen.leader is other.leader is None
    queue = mesh_of(chosen).peering.elections
    monkeypatch.setattr(queue, "_limit", 1)
    queue._admit()
    await until(lambda: chosen.is_leader and other.leader is not None, 20)
    assert not driver_of(other)._quiescence.is_waiting
    await until(lambda: not queue._running, 20)
