"""Reads and handovers on slow disks. These tests use the simulator, whose disks take virtual time."""

from unittest.mock import Mock

import pytest

from mosaik.coordination import KV
from mosaik.groups import ConsensusConfig
from mosaik.machines.key_value import Put
from mosaik.replica.apply import applier
from tests.coordination.cluster import simulated
from tests.simulation.world.node import SimNode


def test_leader_with_hung_disk_hands_over_after_a_lease_delayed_its_last_commit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    config = ConsensusConfig(bootstrap_expect=3, bootstrap_delay=0.5, max_voters=3, read_lease=2)
    monkeypatch.setattr(SimNode, "_consensus_config", Mock(return_value=config))
    with simulated() as cluster:
        leader, holder = cluster.leader, cluster.world.add_node()
        holder.start()
        cluster.execute(leader, Put("k", b""))
        cluster.run_for(3)
        cluster.run(holder, KV(cluster.group(holder)).get("k"))
        leader.disk.commit_seconds = holder.disk.commit_seconds = (600, 600)
        cluster.submit(leader, Put("k", b""))
        cluster.run_for(4)
        assert not leader.is_leader


@pytest.mark.slow
def test_applier_that_reads_from_the_store_gains_on_steady_writes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(applier, "READ_BYTES", 1)
    with simulated() as cluster:
        leader, follower = cluster.leader, cluster.followers[0]
        for _ in range(30):
            cluster.execute(leader, Put("k", b""))
        for node in cluster.nodes:
            node.disk.commit_seconds = (0.1, 0.1)
        # The follower is still replaying its log when the first new entries arrive.
        monkeypatch.setattr("tests.simulation.world.writer._JOB_SECONDS", 0.03)
        cluster.restart(follower)
        for _ in range(120):
            cluster.submit(leader, Put("k", b""))
            cluster.run_for(0.04)
        assert leader.applied_index - follower.applied_index <= 20
