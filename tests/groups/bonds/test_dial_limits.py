"""Nodes with many groups, each of which makes a link of its own to the same peers."""

from __future__ import annotations

import asyncio

import pytest

from mosaik.errors import DialError
from mosaik.groups import ConsensusConfig, GroupKey
from mosaik.machines import Counter
from mosaik.primitives.ids import PeerId
from mosaik.transport import Link
from tests.groups.fakes import FakeNode, FakeStore, World, fast
from tests.groups.test_group import CounterGroup
from tests.waiting import leave_time, until


def join_many(nodes: list[FakeNode], count: int, config: ConsensusConfig) -> list[CounterGroup]:
    """So many groups, each on all of these nodes."""
    return [
        node.groups.with_key(GroupKey.from_secret(f"group {number} of many on the same nodes"))
        .with_state_machine(Counter())
        .with_log_storage(FakeStore())
        .with_consensus_config(config)
        .join()
        for number in range(count)
        for node in nodes
    ]


@pytest.mark.slow
async def test_many_groups_do_not_push_each_other_out(world: World) -> None:
    """A node lets few links of one peer stand half open."""
    nodes = [await world.node() for _ in range(2)]
    groups = join_many(nodes, 60, fast(bootstrap_expect=2, election_timeout=2.0))
    await asyncio.gather(*(group.when().online() for group in groups))
    assert sum(group.bonds().refused["TOO_MANY"] for group in groups) == 0
    await asyncio.gather(*(group.close() for group in groups))


async def test_an_address_that_does_not_answer_one_group_is_not_tried_by_all(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """To hear nothing takes seconds. Few dial at once, and a hundred groups would wait for minutes."""
    one, other = await world.node(), await world.node()
    silent, dialled = "127.0.0.1:1", list[str]()
    other.revise(addresses=(silent, *other.transport.addresses))
    other.crashed = True  # it dials nobody itself
    dial = one.dial

    async def slowly(address: str, peer: PeerId, timeout: float) -> Link:
        dialled.append(address)
        if address == silent:
            await leave_time(0.1)
            raise DialError("nobody answers")
        return await dial(address, peer, timeout)

    monkeypatch.setattr(one, "dial", slowly)
    groups = join_many([other, one], 20, fast())
    await until(lambda: all(len(group.bonds()) for group in groups), 5)
    assert dialled.count(silent) == 4
    await asyncio.gather(*(group.close() for group in groups))
