"""Joins many groups on the same nodes."""

from __future__ import annotations

from mosaik.groups import ConsensusConfig, GroupKey
from mosaik.machines import Counter
from tests.groups.counters import CounterGroup
from tests.support.fakes import FakeNode, FakeStore


def join_many(
    nodes: list[FakeNode], count: int, config: ConsensusConfig, first: int = 0
) -> list[CounterGroup]:
    """Join ``count`` groups, numbered from ``first``, on each of the nodes."""
    return [
        node.groups.with_key(GroupKey.from_secret(f"group {number} of many on the same nodes"))
        .with_state_machine(Counter())
        .with_log_storage(FakeStore())
        .with_consensus_config(config)
        .join()
        for number in range(first, first + count)
        for node in nodes
    ]
