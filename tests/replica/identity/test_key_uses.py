"""A rotation accounts for everything else that the old key opens on the members."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import pytest

from mosaik import Group, GroupKey, Network
from mosaik.collections import Dict
from mosaik.errors import GroupError
from tests.streams.support import Nodes
from tests.support.fakes import KEY, fast

BOTH = KEY.successor()


@pytest.fixture
async def nodes() -> AsyncIterator[Nodes]:
    nodes = Nodes()
    yield nodes
    await nodes.close()


async def join(nodes: Nodes, *keys: GroupKey) -> list[Group[Any, Any, Any]]:
    config = fast(bootstrap_expect=len(keys), max_missed_heartbeats=200, forward_timeout=20)
    stages = [(await nodes.start()).groups().with_key(key) for key in keys]
    groups = [each.with_consensus_config(config).join() for each in stages]
    for group in groups:
        await group.when().online()
    return groups


async def collection(node: Network, name: str, key: GroupKey) -> Any:
    opened = Dict.writer(node, name, str, str, key=key, consensus=fast(bootstrap_expect=1))
    await opened.when().online()
    return opened


async def test_finish_waits_for_the_streams_and_collections_of_another_member(nodes: Nodes) -> None:
    groups = await join(nodes, BOTH, BOTH)
    other = nodes.started[1]
    consumer = other.streams().consume(int, name="ticks", key=KEY.derive("a").derive("b"))
    unrelated = other.streams().consume(int, name="other", key=GroupKey.generate())
    with pytest.raises(GroupError, match=f"open stream ticks on {other.peer.short}"):
        await groups[0].finish_key_rotation()
    await consumer.close()
    users = await collection(other, "users", BOTH)
    with pytest.raises(GroupError, match="users"):
        await groups[0].finish_key_rotation()
    await users.group.finish_key_rotation()
    assert await groups[0].finish_key_rotation() == []
    await unrelated.close()
    await nodes.close()


async def test_collections_finish_one_by_one_and_report_the_rest(nodes: Nodes) -> None:
    node = await nodes.start()
    users = await collection(node, "users", BOTH)
    roles = await collection(node, "roles", KEY)
    with pytest.raises(GroupError, match="roles"):
        await users.group.finish_key_rotation()
    await roles.group.replace_key(BOTH.derive("roles"))
    await users.group.finish_key_rotation()
    (problem,) = (await users.group.inspect()).problems
    assert (problem.code, "roles" in problem.message) == ("old_key_in_use", True)
    await roles.group.finish_key_rotation()
    assert not (await users.group.inspect()).problems
    await nodes.close()


@pytest.mark.slow
async def test_member_without_the_new_key_cannot_hold_up_the_rotation(nodes: Nodes) -> None:
    groups = await join(nodes, BOTH, BOTH, KEY.successor())
    thief = nodes.started[2]
    consumer = thief.streams().consume(int, name="ticks", key=KEY)
    assert await groups[0].finish_key_rotation() == [thief.peer]
    await consumer.close()
    await nodes.close()


async def test_successor_of_derived_key_waits_only_for_uses_of_that_key(nodes: Nodes) -> None:
    tenant = KEY.derive("tenant")
    (group,) = await join(nodes, tenant.successor())
    streams = nodes.started[0].streams()
    sibling = streams.consume(int, name="other", key=KEY.derive("other"))
    consumer = streams.consume(int, name="ticks", key=tenant)
    with pytest.raises(GroupError, match="open stream ticks on"):
        await group.finish_key_rotation()
    await consumer.close()
    assert await group.finish_key_rotation() == []
    await sibling.close()
    await nodes.close()
