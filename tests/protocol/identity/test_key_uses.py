"""A rotation accounts for everything else that the old key opens on the members."""

from typing import Any

import pytest

from mosaik import GroupKey, Network
from mosaik.collections import Dict
from mosaik.discovery import DiscoveryConfig
from mosaik.errors import GroupError
from mosaik.machines import NoOp
from tests.support.fakes import KEY, fast
from tests.support.members import AnyGroup, Members, Settings

BOTH = KEY.successor()


@pytest.fixture(autouse=True)
def use_real_networks(members: Members) -> None:
    network = {"discovery": DiscoveryConfig(initial_backoff=0.01)}
    members.defaults.update(Settings(network=network, memory_links=True, directory=None))


async def form_with_keys(members: Members, *keys: GroupKey) -> list[AnyGroup]:
    config = fast(bootstrap_expect=len(keys), max_missed_heartbeats=200, forward_timeout=20)
    for key in keys:
        await members.add(key=key, machine=NoOp, storage=None, consensus=config)
    await members.form(len(keys))
    return members.groups


async def collection(node: Network, name: str, key: GroupKey) -> Any:
    opened = Dict.writer(node, name, str, str, key=key, consensus=fast(bootstrap_expect=1))
    await opened.when().online()
    return opened


@pytest.mark.slow
async def test_finish_waits_for_the_streams_and_collections_of_another_member(
    members: Members,
) -> None:
    groups = await form_with_keys(members, BOTH, BOTH)
    other = members[1].network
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
    await members.stop()  # A collection that is dropped while it runs would warn.


@pytest.mark.slow
async def test_collections_finish_one_by_one_and_report_the_rest(members: Members) -> None:
    node = (await members.add()).network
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
    await members.stop()  # A collection that is dropped while it runs would warn.


@pytest.mark.slow
async def test_member_without_the_new_key_cannot_hold_up_the_rotation(members: Members) -> None:
    groups = await form_with_keys(members, BOTH, BOTH, KEY.successor())
    thief = members[2].network
    consumer = thief.streams().consume(int, name="ticks", key=KEY)
    assert await groups[0].finish_key_rotation() == [thief.peer]
    await consumer.close()


async def test_successor_of_derived_key_waits_only_for_uses_of_that_key(members: Members) -> None:
    tenant = KEY.derive("tenant")
    (group,) = await form_with_keys(members, tenant.successor())
    streams = members[0].network.streams()
    sibling = streams.consume(int, name="other", key=KEY.derive("other"))
    consumer = streams.consume(int, name="ticks", key=tenant)
    with pytest.raises(GroupError, match="open stream ticks on"):
        await group.finish_key_rotation()
    await consumer.close()
    assert await group.finish_key_rotation() == []
    await sibling.close()
