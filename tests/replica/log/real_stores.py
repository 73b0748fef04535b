"""Joins a group of `Counter` on a real network and store."""

from __future__ import annotations

from mosaik.groups import ConsensusConfig, Group, GroupKey
from mosaik.machines import Counter
from mosaik.network import Network
from tests.support.fakes import KEY, fast

CounterGroup = Group[Counter.Increment | Counter.Reset, Counter.Value, int]


def join(
    network: Network, storage: str, key: GroupKey = KEY, config: ConsensusConfig | None = None
) -> CounterGroup:
    return (
        network.groups()
        .with_key(key)
        .with_state_machine(Counter())
        .with_log_storage(storage)
        .with_consensus_config(config or fast())
        .join()
    )
