"""Helpers for groups of `Counter` in this process."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from mosaik import Network
from mosaik.groups import ConsensusConfig, Group
from mosaik.machines import Counter
from mosaik.primitives.ids import PeerId
from tests.support.fakes import FAST, KEY, FakeNode, FakeStore, World, fast
from tests.support.members import Member, Settings
from tests.support.probes import view_of

CounterGroup = Group[Counter.Increment | Counter.Reset, Counter.Value, int]


def join(
    node: FakeNode, store: FakeStore | None = None, config: ConsensusConfig = FAST
) -> CounterGroup:
    return (
        node.groups.with_key(KEY)
        .with_state_machine(Counter())
        .with_log_storage(store or FakeStore())
        .with_consensus_config(config)
        .join()
    )


async def settle(groups: list[CounterGroup]) -> PeerId:
    """Wait until all groups are online, and return the leader."""
    await asyncio.gather(*(group.when().online() for group in groups))
    return await groups[0].when().leader_elected()


async def formed(
    world: World, count: int = 3, **settings: object
) -> tuple[list[FakeNode], list[CounterGroup]]:
    """Bootstrap a group of ``count`` voters, and return its nodes and handles."""
    nodes = [await world.node() for _ in range(count)]
    config = fast(bootstrap_expect=count, **settings)
    groups = [join(node, config=config) for node in nodes]
    await settle(groups)
    return nodes, groups


def sole_voter(**limits: Any) -> Settings:
    """Return the settings of a member on a real network, with the library's default timeouts."""
    config = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0.01, **limits)
    return Settings(network={"name": "limits"}, consensus=config)


async def all_online(members: Iterable[Member]) -> None:
    await asyncio.gather(*(member.group.when().online() for member in members))


def voters(group: CounterGroup) -> list[bytes]:
    """Return the voters in this node's configuration."""
    view = view_of(group)
    assert view is not None
    return [replica.peer for replica in view.configuration.voters]


async def close_all(groups: list[CounterGroup]) -> None:
    await asyncio.gather(*(group.close() for group in groups))


@asynccontextmanager
async def joined(directory: Path, **limits: Any) -> AsyncGenerator[CounterGroup]:
    config = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0.01, **limits)
    async with Network("limits", data_dir=directory) as network:
        builder = network.groups().with_key(KEY).with_consensus_config(config)
        async with builder.with_state_machine(Counter()).with_log_storage("sqlite").join() as group:
            await group.when().online()
            yield group
