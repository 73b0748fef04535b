"""Helpers for the tests of the blocking API.

They do not use `members`, because the blocking `Network` and its builder are part of their subject.
"""

import time
from collections.abc import Callable
from typing import Any, Final

from mosaik import ConsensusConfig, GroupKey
from mosaik.blocking import Client, Group, Network
from mosaik.blocking.handle import unwrap
from mosaik.machines import StateMachine

KEY: Final = GroupKey(b"k" * 32)
ALONE: Final = ConsensusConfig(bootstrap_delay=0.01, bootstrap_expect=1)


def join[C, Q, R](
    network: Network, key: GroupKey, machine: StateMachine[C, Q, R]
) -> Group[C, Q, R]:
    stage = network.groups().with_key(key).with_consensus_config(ALONE)
    group = stage.with_state_machine(machine).with_log_storage("memory").join()
    group.when(timeout=20).online()
    return group


def direct_of(client: Client[Any, Any, Any]) -> Any:
    """Return a client's direct connection, or None."""
    reads = unwrap(client)._direct
    return reads and reads._connection


def open_direct(client: Client[Any, Any, Any], query: object) -> None:
    """Repeat a query until the client has a direct connection."""

    def is_open() -> bool:
        client.query(query)
        return (direct := direct_of(client)) is not None and not direct.link.closed

    until(is_open, pause=0.001)


def until(condition: Callable[[], object], within: float = 20, pause: float = 0.01) -> None:
    deadline = time.monotonic() + within
    while not condition():
        assert time.monotonic() < deadline, "the condition did not become true"
        time.sleep(pause)
