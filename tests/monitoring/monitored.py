"""Starts a group for a test to monitor."""

from __future__ import annotations

from typing import Any

from mosaik import GroupKey, Network
from mosaik.groups import Group
from mosaik.machines import Counter
from tests.support.fakes import FAST


async def start_group(network: Network, machine: Any = None) -> Group[Any, Any, Any]:
    builder = network.groups().with_key(GroupKey.generate())
    stage = builder.with_state_machine(machine or Counter()).with_consensus_config(FAST)
    group = stage.with_log_storage("memory").join()
    await group.when().online()
    return group
