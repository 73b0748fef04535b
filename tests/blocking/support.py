"""Helpers for the tests of the blocking API."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, TypeVar

from mosaik import ConsensusConfig, GroupKey
from mosaik.blocking import Group, Network
from mosaik.machines import StateMachine

C = TypeVar("C")
Q = TypeVar("Q")
R = TypeVar("R")

KEY: Final = GroupKey(b"k" * 32)
ALONE: Final = ConsensusConfig(bootstrap_delay=0.01, bootstrap_expect=1)


def join(network: Network, key: GroupKey, machine: StateMachine[C, Q, R]) -> Group[C, Q, R]:
    stage = network.groups().with_key(key).with_consensus_config(ALONE)
    group = stage.with_state_machine(machine).join()
    group.when(timeout=20).online()
    return group


def until(condition: Callable[[], object], within: float = 20, pause: float = 0.01) -> None:
    deadline = time.monotonic() + within
    while not condition():
        assert time.monotonic() < deadline, "the condition did not become true"
        time.sleep(pause)
