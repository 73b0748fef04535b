"""What the groups of a node share: one connection per peer, and the node's entry."""

from typing import Any

import pytest

from mosaik.errors import GroupError
from mosaik.groups import GroupKey
from mosaik.machines import Counter
from mosaik.replica.bonds import peering
from mosaik.replica.bonds.mesh import Mesh
from mosaik.replica.bonds.wire import Goodbye, bond_codec
from mosaik.transport import CloseReason
from tests.replica.bonds.bonding import BONDING, GROUP, closed, start
from tests.replica.bonds.many_groups import join_many
from tests.support.fakes import FakeNode, fast
from tests.support.members import AnyGroup, Members
from tests.support.probes import bonds_of, mesh_of
from tests.waiting import until

CONFIG = fast(bootstrap_expect=2, election_timeout=5.0, max_missed_heartbeats=1000)


async def bonded_pairs(members: Members, count: int) -> tuple[list[FakeNode], list[AnyGroup]]:
    nodes = [await members.world.node() for _ in range(2)]
    groups = await join_many(members, nodes, count, CONFIG)
    await until(lambda: all(len(group.bonds()) for group in groups), 20)
    return nodes, groups


@pytest.mark.slow
async def test_groups_share_connection_which_ends_with_last_bond(members: Members) -> None:
    (one, _), groups = await bonded_pairs(members, 10)
    assert len(one.transport.links) <= 2  # The first dials may cross.
    assert len({bond.id for group in groups for bond in group.bonds()}) == 10
    await members.stop()
    await until(lambda: not one.transport.links)


async def test_stream_of_peer_that_knows_only_another_key_is_refused(members: Members) -> None:
    (one, other), groups = await bonded_pairs(members, 1)
    secret = (await members.start(BONDING, host=other)).group
    connection = mesh_of(groups[0]).peering.connection_to(other.peer)
    assert connection is not None
    stream = connection.streams.open()
    stream.send(start(one, stream, GroupKey.generate()))
    assert await closed(stream) == CloseReason.INVALID_PROOF
    replayed = connection.streams.open()
    replayed.send(start(one, stream))
    assert await closed(replayed) == CloseReason.INVALID_PROOF
    assert secret.bonds().is_empty
    honest = connection.streams.open()
    honest.send(start(one, honest))
    await honest.receive(5)
    assert secret.id == GROUP.group_id
    assert secret.bonds().contains_peer(one.peer)


async def test_violation_in_one_group_leaves_bonds_of_others(members: Members) -> None:
    _, groups = await bonded_pairs(members, 3)
    bad, *others = (next(iter(bonds_of(group))) for group in groups[::2])
    bad._link.send(b"\xff" * 50)
    assert (await bad.terminated()).code == CloseReason.PROTOCOL_VIOLATION
    await groups[2].execute(Counter.Increment(1))
    assert not any(bond.is_terminated for bond in others)


async def test_invalid_control_message_closes_connection(members: Members) -> None:
    (_, other), groups = await bonded_pairs(members, 1)
    (bond,) = bonds_of(groups[0])
    assert bond._shared is not None
    bond._shared.streams.send_control(bond_codec.encode(Goodbye()))
    assert (await bond.terminated()).code == CloseReason.PROTOCOL_VIOLATION
    await until(lambda: groups[0].bonds().get(other.peer) not in (None, bond), 20)


async def test_groups_that_start_together_share_versions_of_entry(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, batches = await members.world.node(), list[int]()
    add_groups = node.add_groups

    def counted(*groups: Any) -> None:
        batches.append(len(groups))
        add_groups(*groups)

    monkeypatch.setattr(node, "add_groups", counted)
    await join_many(members, [node], 10, CONFIG)
    await until(lambda: sum(batches) == 10)
    assert batches == [1, 9]


async def test_changed_entry_is_examined_only_by_groups_that_it_concerns(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, examined = await members.world.node(), set[bytes]()
    groups = await join_many(members, [node], 5, CONFIG)
    await until(lambda: len(node.entry().entry.groups) == 5)

    def reconcile(mesh: Mesh) -> None:
        examined.add(mesh._config.group_id)

    monkeypatch.setattr(Mesh, "reconcile", reconcile)
    (await members.world.node()).add_groups(groups[3].id)
    await until(lambda: bool(examined))
    assert examined == {groups[3].id}


@pytest.mark.slow
async def test_join_beyond_limit_raises_until_a_group_is_closed(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(peering, "MAX_GROUPS", 2)
    node = await members.world.node()
    groups = await join_many(members, [node], 2, CONFIG)
    with pytest.raises(GroupError, match="at most 2 groups; close a group"):
        await members.join(BONDING, host=node)
    await groups[0].close()
    await (await members.join(BONDING, host=node)).stop()


async def test_join_raises_if_entry_has_no_room(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await members.world.node()
    monkeypatch.setattr(peering, "MAX_ENTRY_SIZE", len(node.entry().raw) + 50)
    await join_many(members, [node], 1, CONFIG)
    with pytest.raises(GroupError, match="room for only 1 groups; remove tickets"):
        await members.join(BONDING, host=node)
