"""Read leases in a running group. The consensus rules are in `tests.consensus.rules.raft.lease`.

The tests with several members use the simulator, which controls their clocks and links.
"""

import asyncio
from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

import pytest

from mosaik import ConsensusConfig
from mosaik._system import clocks
from mosaik.admin.restore import kept_settings
from mosaik.cli.cluster.status import _lines
from mosaik.consensus.raft import lease
from mosaik.errors import ConfigError, QueryOffline
from mosaik.machines import Counter
from mosaik.primitives.membership import Configuration, GroupSettings
from mosaik.protocol.calls.results import Pending
from mosaik.replica.bonds.quiescence import Quiescence
from mosaik.replica.requests.reads import ReadQueue
from tests.client.processes import Clients, with_clients
from tests.coordination.cluster import Cluster
from tests.groups.counters import sole_voter
from tests.groups.simulated_calls import start, value
from tests.simulation.world.node import SimNode
from tests.support.members import Members

LEASE = 0.5


@pytest.fixture
def clients() -> Iterator[Clients]:
    with with_clients() as (cluster, clients):
        node = cluster.followers[0]
        cluster.finish(start(cluster, node, lambda it: it.reconfigure(read_lease=LEASE)))
        cluster.execute(node, Counter.Increment(1))
        cluster.run_for(2 * LEASE)
        yield clients


@pytest.fixture
def cluster(clients: Clients) -> Cluster:
    return clients.cluster


def query(cluster: Cluster, node: SimNode) -> Pending[Any]:
    with cluster.loop(node).as_running():
        return cluster.group(node).query(Counter.Value())


@pytest.mark.slow
def test_regular_queries_are_local_calls_on_every_member_after_the_first(cluster: Cluster) -> None:
    assert not any(query(cluster, node).done() for node in cluster.nodes)
    for _ in range(20):
        cluster.run_for(LEASE / 4)
        assert [query(cluster, node).result() for node in cluster.nodes] == [1, 1, 1]
    cluster.run_for(2 * LEASE)
    assert not any(query(cluster, node).done() for node in cluster.nodes)


def write_beside_reader(cluster: Cluster, reader: SimNode, count: int) -> list[float]:
    """Return the seconds of each command. The query that follows each must see it."""
    seconds: list[float] = []
    for _ in range(count):
        began = cluster.now
        written = cluster.execute(cluster.leader, Counter.Increment(1))
        seconds.append(cluster.now - began)
        assert value(cluster, reader) == written
    return seconds


@pytest.mark.slow
def test_holder_that_keeps_delaying_commits_has_no_lease_until_it_recovers(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lease, "WITHHOLD_SECONDS", 5.0)
    slow, leader = cluster.followers[0], cluster.leader
    normal, slow.disk.commit_seconds = slow.disk.commit_seconds, (0.1, 0.1)
    seconds = write_beside_reader(cluster, slow, 20)
    assert max(seconds[-5:]) < 0.1 <= min(seconds[1:5])
    [problem] = cluster.run(leader, cluster.group(leader).inspect()).problems
    assert problem.code == "lease_withheld"
    slow.disk.commit_seconds = normal
    cluster.run_for(5)
    write_beside_reader(cluster, slow, 10)
    report = cluster.run(leader, cluster.group(leader).inspect())
    assert [each.peer for each in report.members if each.read_lease == "held"] == [problem.peer]
    assert "read lease: 0.5 s, held by " in "".join(_lines(report))


@pytest.mark.slow
def test_holder_that_stalls_now_and_then_keeps_its_lease(cluster: Cluster) -> None:
    node = cluster.followers[0]
    for seconds in [node.disk.commit_seconds, (0.1, 0.1), node.disk.commit_seconds] * 12:
        node.disk.commit_seconds = seconds
        write_beside_reader(cluster, node, 1)
    assert query(cluster, node).done()


@pytest.mark.slow
def test_group_becomes_quiescent_between_leases(cluster: Cluster) -> None:
    with patch.object(Quiescence, "_is_worthwhile", return_value=True):  # As with several groups.
        for count, node in enumerate(cluster.nodes, 1):
            assert value(cluster, node) == count
            assert query(cluster, node).result() == count
            cluster.run_until(lambda: all(each.is_quiescent for each in cluster.nodes))
            cluster.execute(cluster.leader, Counter.Increment(1))


@pytest.mark.slow
@pytest.mark.parametrize("is_leader", [False, True])
def test_isolated_holder_stops_answering_before_a_command_commits(
    cluster: Cluster, is_leader: bool
) -> None:
    writer, follower = cluster.followers
    holder = cluster.leader if is_leader else follower
    value(cluster, holder)
    cluster.isolate(holder)
    assert value(cluster, holder) == 1
    assert cluster.execute(writer, Counter.Increment(1)) == 2
    with pytest.raises(QueryOffline):
        value(cluster, holder)


@pytest.mark.slow
def test_query_of_client_needs_only_the_member_that_holds_a_lease(clients: Clients) -> None:
    cluster, client = clients.cluster, clients.new()
    assert client.run(lambda it: it.query(Counter.Value())) == 1
    for node in cluster.nodes:
        cluster.isolate(node)
    assert client.run(lambda it: it.query(Counter.Value())) == 1


@pytest.mark.slow
def test_lease_ends_during_a_suspension_that_the_loop_does_not_notice(cluster: Cluster) -> None:
    node, awake = cluster.followers[0], clocks.lease_time
    value(cluster, node)
    assert query(cluster, node).done()
    cluster.run_for(0.001)
    with patch.object(clocks, "lease_time", lambda: awake() + LEASE):
        assert not query(cluster, node).done()


async def test_query_that_waits_for_an_entry_of_a_lost_leader_asks_the_next_one() -> None:
    reads = ReadQueue(str, 2.0, asyncio.get_running_loop().call_soon)
    pending: Pending[str] = Pending()
    reads.submit_leased("result", pending, index=9)
    reads.retry_leased()
    reads.start_round(1, 0.0, "the next leader")
    reads.on_confirmed(1, index=7, applied=7)
    assert pending.result() == "result"


@pytest.mark.slow
async def test_caller_that_only_reads_lets_the_loop_run(members: Members) -> None:
    group = (await members.start(sole_voter())).group
    await group.reconfigure(read_lease=2)
    await group.query(Counter.Value())
    other = asyncio.create_task(asyncio.sleep(0))
    for _ in range(2000):
        await group.query(Counter.Value())
    assert other.done()


@pytest.mark.slow
async def test_query_after_a_pause_of_one_lease_needs_a_round(members: Members) -> None:
    group = (await members.start(sole_voter())).group
    await group.reconfigure(read_lease=2)
    await group.query(Counter.Value())
    await asyncio.sleep(2)
    pending = group.query(Counter.Value())
    assert not pending.done()
    assert await pending == 0


@pytest.mark.slow
async def test_declared_lease_is_recorded_and_is_no_part_of_the_group_id(members: Members) -> None:
    member = await members.start(sole_voter(read_lease=0.02, max_voters=3))
    group = member.group
    await group.execute(Counter.Increment(1))
    await group.snapshot()
    group = await member.restart(sole_voter())
    assert (group.settings.read_lease, group.settings.max_voters) == (0.02, 3)
    assert await group.query(Counter.Value()) == 1
    assert (await group.reconfigure(max_voters=4)).read_lease == 0.02


def test_forced_cluster_keeps_a_declared_lease() -> None:
    settings = GroupSettings(5, False, read_lease_ms=100)
    assert kept_settings(Configuration(settings=settings)) == settings


@pytest.mark.parametrize("seconds", [100, 0.0001, -1])
def test_lease_out_of_range_is_refused(seconds: float) -> None:
    with pytest.raises(ConfigError, match="durations are in seconds"):
        ConsensusConfig(read_lease=seconds)
