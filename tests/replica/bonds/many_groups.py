"""Joins many groups on the same nodes."""

from mosaik.groups import ConsensusConfig, GroupKey
from tests.support.fakes import FakeNode, FakeStore
from tests.support.members import AnyGroup, Members


async def join_many(
    members: Members, nodes: list[FakeNode], count: int, config: ConsensusConfig, first: int = 0
) -> list[AnyGroup]:
    """Join ``count`` groups, numbered from ``first``, on each of the nodes, in one turn of the loop."""
    keys = [
        GroupKey.from_secret(f"group {number} of many on the same nodes")
        for number in range(first, first + count)
    ]
    return [
        (await members.join(host=node, key=key, storage=FakeStore, consensus=config)).group
        for key in keys
        for node in nodes
    ]
