"""A client's lock with the default TTL, on a group with the default timeouts, in virtual time.

The tests use the simulator, because it times each fault exactly.
"""

import asyncio
import inspect
from collections.abc import Callable, Iterator
from typing import Any
from unittest.mock import Mock, patch

import pytest

from mosaik import Client, ConsensusConfig
from mosaik.coordination import KV, Election, Lock, LockLease, lease
from mosaik.machines import KeyValue
from mosaik.replica.log.io import slow_write_timeout
from mosaik.replica.port import CorePort
from tests.coordination.cluster import Cluster, simulated
from tests.simulation.checks.key_value import HISTORY_EVENTS
from tests.simulation.world import client as client_module
from tests.simulation.world.client import SimClient
from tests.simulation.world.node import SimNode
from tests.support.probes import report_of


@pytest.mark.parametrize("handle", [Lock, Election, KV.lease])
def test_default_ttl_outlasts_every_default_failover(handle: Callable[..., object]) -> None:
    ttl, config = inspect.signature(handle).parameters["ttl"].default, ConsensusConfig()
    slow_write = slow_write_timeout(config.election_timeout)
    election = config.election_timeout + config.election_timeout_jitter
    move = config.heartbeat_interval + config.election_timeout
    tolerated = ttl * (lease.TRUSTED_FRACTION - lease._RENEW_FRACTION)
    assert max(slow_write, election) + move < tolerated
    # A leader that is just fast enough to stay needs two writes for a renewal.
    assert 2 * slow_write < tolerated


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    config = ConsensusConfig(bootstrap_expect=3, bootstrap_delay=0.5)
    monkeypatch.setattr(SimNode, "_consensus_config", Mock(return_value=config))
    monkeypatch.setattr(client_module, "_TIMEOUT", 10.0)
    with simulated(lambda: KeyValue(history_events=HISTORY_EVENTS)) as cluster:
        yield cluster


def hold_lock(cluster: Cluster) -> LockLease:
    """Start a client that holds a lock, and return just before a renewal: the worst time for a fault."""
    held: list[LockLease] = []

    async def application(_: SimClient, client: Client[Any, Any, Any]) -> None:
        held.append(await Lock(client, "job").acquire())

    holder = SimClient(cluster.world, "holder", application)
    cluster.world.client_processes.append(holder)
    holder.start()
    cluster.run_until(lambda: held)
    cluster.run_for(5)
    cluster.run_until(lambda: held[0].remaining < 6.52)
    return held[0]


def slow_down(node: SimNode, seconds: float) -> None:
    node.disk.commit_seconds = (0.9 * seconds, seconds)


def problems(cluster: Cluster, node: SimNode) -> set[str]:
    with cluster.loop(node).as_running():
        return {each.code for each in report_of(cluster.group(node)).problems}


FAULTS: dict[str, Callable[[Cluster, SimNode], object]] = {
    "hung disk": lambda _, node: slow_down(node, 600),
    "killed": lambda _, node: node.crash(),
    "powered off": lambda _, node: node.crash(power_loss=True),
    "frozen": lambda cluster, node: cluster.loop(node).pause(),
    "cut off from its peers": Cluster.isolate,
    "5 s disk": lambda _, node: slow_down(node, 5),
    "1.5 s disk": lambda _, node: slow_down(node, 1.5),
}


@pytest.mark.slow
@pytest.mark.parametrize("fault", FAULTS)
def test_default_lock_survives_a_fault_of_the_leader(cluster: Cluster, fault: str) -> None:
    held, leader = hold_lock(cluster), cluster.leader
    FAULTS[fault](cluster, leader)
    cluster.run_for(12)
    assert held.is_held
    assert cluster.leader is not leader


def resigns_while_all_disks_are_slow(cluster: Cluster) -> bool:
    """Write without pause, and make the followers' writes end at other times than the leader's."""
    leader = cluster.leader
    group = cluster.group(leader)
    term, kv = group.term, KV(group)
    # The first command changes the hard state, and heartbeats wait for that write.
    cluster.run(leader, kv.put("k", b""))
    cluster.run_for(1)
    for node in cluster.nodes:
        slow_down(node, 3 if node is leader else 2.5)

    async def write() -> None:
        puts: list[asyncio.Task[int]] = []
        while len(puts) < 30 and group.term == term:
            puts.append(asyncio.create_task(kv.put("k", b"")))
            await asyncio.sleep(0.5)
        for put in puts:
            put.cancel()

    # Even a transfer that fails would block commands while it lasts.
    with patch.object(CorePort, "resign") as resign:
        cluster.run(leader, write())
    return resign.called or group.term != term


@pytest.mark.slow
def test_leader_stays_and_all_report_it_when_all_disks_are_slow(cluster: Cluster) -> None:
    assert not resigns_while_all_disks_are_slow(cluster)
    for node in cluster.nodes:
        assert "store_slow" in problems(cluster, node)
        slow_down(node, 0.01)
    cluster.run_for(4)
    cluster.run(cluster.leader, KV(cluster.group(cluster.leader)).put("k", b""))
    cluster.run_for(1)
    assert not any(problems(cluster, node) for node in cluster.nodes)
