"""Helpers for groups of `Counter` in this process."""

import asyncio
from collections.abc import Iterable
from typing import Any

from mosaik.groups import ConsensusConfig, Group
from mosaik.machines import Counter
from tests.support.members import Member, Settings
from tests.support.probes import view_of

CounterGroup = Group[Counter.Increment | Counter.Reset, Counter.Value, int]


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
