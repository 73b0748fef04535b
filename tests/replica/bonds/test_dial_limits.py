"""Dial limits on nodes with many groups, which share their connections."""

import asyncio
from typing import Any

import pytest

from mosaik.errors import DialError
from mosaik.primitives.ids import PeerId
from mosaik.replica.bonds import bootstrap_guard, connection
from mosaik.replica.bonds.mesh import Mesh
from mosaik.transport import Link
from tests.replica.bonds.many_groups import join_many
from tests.support.fakes import fast
from tests.support.members import Members
from tests.support.probes import mesh_of
from tests.waiting import leave_time, until


@pytest.mark.slow
async def test_many_groups_stay_within_half_open_limit_of_peer(members: Members) -> None:
    """A node allows only a few half-open links per peer."""
    nodes = [await members.world.node() for _ in range(2)]
    groups = await join_many(members, nodes, 60, fast(bootstrap_expect=2, election_timeout=2.0))
    await asyncio.gather(*(group.when().online() for group in groups))
    assert sum(group.bonds().refused["TOO_MANY"] for group in groups) == 0


@pytest.mark.slow
async def test_failed_dial_is_not_repeated_by_every_waiting_group(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A dial takes seconds to time out. At a few dials at a time, many groups would wait for minutes."""
    one, other = await members.world.node(), await members.world.node()
    silent, dialled = "127.0.0.1:1", list[str]()
    other.revise(addresses=(silent, *other.transport.addresses))
    other.crashed = True  # Keeps it from dialling out.
    dial = one.dial

    async def slowly(address: str, peer: PeerId, timeout: float) -> Link:
        dialled.append(address)
        if address == silent:
            await leave_time(0.1)
            raise DialError("no answer")
        return await dial(address, peer, timeout)

    monkeypatch.setattr(one, "dial", slowly)
    groups = await join_many(members, [other, one], 20, fast())
    await until(lambda: all(len(group.bonds()) for group in groups), 5)
    assert dialled.count(silent) == 1


#: A turn does not time out while a test runs.
PATIENT = fast(bootstrap_expect=3, election_timeout=50.0, max_missed_heartbeats=1000)


@pytest.mark.slow
async def test_dials_wait_while_earlier_groups_have_not_come_online(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "_MAX_SETTLING", 1)
    one, other = await members.world.node(), await members.world.node()
    groups = await join_many(
        members, [one, other], 12, fast(bootstrap_delay=600.0, max_missed_heartbeats=1000)
    )
    await until(lambda: sum(len(group.bonds()) for group in groups[::2]) >= 2, 20)
    await leave_time(0.3)
    # Each node has one turn, and one dial that opens a connection. There may be two connections.
    assert sum(len(group.bonds()) for group in groups[::2]) <= 6


@pytest.mark.slow
async def test_groups_without_their_third_node_give_up_their_turns(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "_MAX_SETTLING", 1)
    groups = await join_many(
        members, [await members.world.node(), await members.world.node()], 8, PATIENT
    )
    await until(lambda: all(len(group.bonds()) for group in groups), 20)


async def test_dial_that_completes_mesh_needs_no_turn(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise groups with turns on different connections could wait for each other."""
    hub, *spokes = [await members.world.node() for _ in range(3)]
    groups = await join_many(members, [*spokes, hub], 1, PATIENT)
    await until(lambda: all(len(group.bonds()) == 2 for group in groups), 20)
    for spoke in groups[:2]:
        for shared in mesh_of(spoke).peering._connections.values():
            monkeypatch.setattr(shared.turns, "_limit", 0)
    later = await join_many(members, [*spokes, hub], 2, PATIENT, first=1)
    await until(lambda: all(len(group.bonds()) == 2 for group in later), 20)


@pytest.mark.slow
async def test_group_does_not_bootstrap_alone_during_handshake_on_shared_connection(
    members: Members, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    nodes, initiate = [await members.world.node(), await members.world.node()], Mesh._initiate
    config = fast(bootstrap_delay=0.5, max_missed_heartbeats=1000)
    groups = await join_many(members, nodes, 1, config)
    await until(lambda: all(len(group.bonds()) for group in groups), 20)

    async def slowly(mesh: Mesh, link: Link) -> Any:
        await leave_time(2.0)
        return await initiate(mesh, link)

    monkeypatch.setattr(Mesh, "_initiate", slowly)
    monkeypatch.setattr("mosaik.replica.bonds.acceptor.HANDSHAKE_TIMEOUT", 20.0)
    monkeypatch.setattr(bootstrap_guard, "CLAIM_TIMEOUT", 1.0)
    groups += await join_many(members, nodes, 1, config, first=1)
    await asyncio.gather(*(group.when().online() for group in groups))
    assert "after no handshake" not in caplog.text
