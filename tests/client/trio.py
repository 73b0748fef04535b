"""A group of three voters that an operator can reach."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from mosaik import Group, Operator
from mosaik.machines import Counter
from tests.client.member import KEY
from tests.support.fakes import FakeNode, FakeStore, World, fast
from tests.waiting import until

#: No election may happen unless a test causes one, also on a loaded machine.
STABLE = fast(bootstrap_expect=3, election_timeout=1.0, max_missed_heartbeats=100)


class Trio:
    """Three voters. ``nodes`` starts with the leader."""

    def __init__(
        self,
        world: World,
        groups: dict[FakeNode, Group[Any, Any, Any]],
        stores: dict[FakeNode, FakeStore],
    ) -> None:
        self.world = world
        self.stores = stores
        self.groups = groups
        self.nodes = sorted(groups, key=lambda node: not groups[node].is_leader)

    def operator(self, through: FakeNode, timeout: float = 10) -> Operator:
        world, addresses = self.world, through.transport.addresses
        return Operator(
            world.network, bootstrap=addresses, key=KEY, timeout=timeout, transport=world.hub.bind
        )

    async def crash(self, node: FakeNode) -> None:
        node.crash()
        others = [group for each, group in self.groups.items() if not each.crashed]
        await until(lambda: not any(group.bonds().contains_peer(node.peer) for group in others))


@pytest.fixture
async def trio() -> AsyncIterator[Trio]:
    world = World()
    groups: dict[FakeNode, Group[Any, Any, Any]] = {}
    stores = {await world.node(): FakeStore() for _ in range(3)}
    for node, store in stores.items():
        builder = node.groups.with_key(KEY).with_consensus_config(STABLE)
        groups[node] = builder.with_state_machine(Counter()).with_log_storage(store).join()
    await asyncio.gather(*(group.when().online() for group in groups.values()))
    yield Trio(world, groups, stores)
    for node in groups:
        node.crash()
    await world.close()
