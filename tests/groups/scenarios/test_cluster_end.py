"""What callers see when a cluster is abandoned or lost, or a shared store fails."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from mosaik.errors import ClusterLost, StoragePoisoned
from mosaik.groups import Consistency, GroupKey
from mosaik.machines import Counter
from tests.groups.counters import close_all, join, settle
from tests.replica.log.store_faults import Fault
from tests.support.fakes import FakeStore, World, fast
from tests.support.probes import port_of, report_of, view_of
from tests.waiting import until

pytestmark = pytest.mark.usefixtures("short_claim_timeout")


async def test_empty_cluster_is_abandoned_for_cluster_with_commands(world: World) -> None:
    """Two nodes bootstrap separately and then meet. The one without commands joins the other."""
    nodes = [await world.node(), await world.node()]
    world.hub.separate(nodes[0].peer, nodes[1].peer)
    groups = [join(node) for node in nodes]
    await settle(groups)
    await groups[0].execute_many([Counter.Increment(1)] * 7)
    reverted = groups[1].when().committed().reverted()
    world.hub.heal()
    await asyncio.wait_for(reverted, 10)
    await settle(groups)
    assert await groups[1].query(Counter.Value(), Consistency.STRONG) == 7
    assert (await groups[1].execute(Counter.Increment(1))).result == 8
    await close_all(groups)


async def test_two_clusters_with_commands_stay_separate(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    """Neither can be abandoned, so both keep running and log the divergence."""
    nodes = [await world.node(), await world.node()]
    world.hub.separate(nodes[0].peer, nodes[1].peer)
    groups = [join(node) for node in nodes]
    await settle(groups)
    for group in groups:
        await group.execute(Counter.Increment(1))
    world.hub.heal()
    await until(lambda: "divergent cluster" in caplog.text, 10)
    for group in groups:
        assert (await group.execute(Counter.Increment(1))).result == 2
    # The split is also reported if the peer's last status predates its first commit.
    consensus = port_of(groups[0]).core
    assert consensus is not None
    (peer,) = consensus._core.peers.values()
    assert peer.status is not None
    peer.status = replace(peer.status, has_commands=False)
    await until(lambda: len(consensus.clusters_with_commands()) == 2)
    await close_all(groups)


async def test_every_node_reports_a_split_until_one_cluster_is_gone(world: World) -> None:
    nodes = [await world.node() for _ in range(4)]
    peers = [node.peer for node in nodes]
    world.hub.partition(peers[:2], peers[2:])
    stores = {node: FakeStore() for node in nodes}
    groups = [join(node, stores[node], fast(bootstrap_expect=2)) for node in nodes]

    def reporting() -> int:
        problems = [each for group in groups for each in report_of(group).problems]
        return sum((each.code, each.severity) == ("split_cluster", "critical") for each in problems)

    for group in groups:
        await group.when().online()
        await group.execute(Counter.Increment(1))
    assert not reporting()
    world.hub.heal()
    await until(lambda: reporting() == 4)
    # After a restart, the nodes bond before they know that their commands are committed.
    await close_all(groups)
    groups = [join(node, stores[node], fast(bootstrap_expect=2)) for node in nodes]
    await until(lambda: reporting() == 4)
    await close_all([groups.pop(), groups.pop()])
    await until(lambda: not reporting())
    await close_all(groups)


@pytest.mark.slow
async def test_survivor_refuses_writes_after_volatile_majority_restarts(world: World) -> None:
    """Two of three in-memory voters restart, so acknowledged commands may be lost."""
    nodes = [await world.node(durable=False) for _ in range(3)]
    config = fast(bootstrap_expect=3)
    groups = [join(node, FakeStore(durable=False), config) for node in nodes]
    await settle(groups)
    await groups[0].execute(Counter.Increment(1))
    survivor = groups[0]
    for node in nodes[1:]:
        world.hub.isolate(node.peer)
    for group in groups[1:]:
        await group.close()
    world.hub.heal()
    restarted = [join(node, FakeStore(durable=False), config) for node in nodes[1:]]
    await until(lambda: view_of(survivor) is not None and view_of(survivor).lost, 10)
    with pytest.raises(ClusterLost):
        survivor.execute(Counter.Increment(1))
    assert await survivor.query(Counter.Value(), Consistency.WEAK) == 1
    await close_all([survivor, *restarted])


async def test_poisoned_store_is_reopened_by_every_group_in_it(world: World) -> None:
    """The idle group must release the store too, or the other could never reopen it."""
    node = await world.node()
    store = FakeStore()
    one = join(node, store)
    stage = node.groups.with_key(GroupKey.from_secret("another group key for tests"))
    two = (
        stage.with_state_machine(Counter())
        .with_log_storage(store)
        .with_consensus_config(fast())
        .join()
    )
    assert one.id != two.id
    await settle([one])
    await settle([two])
    assert store.openings == 2
    fault = Fault(store, StoragePoisoned)
    offline = two.when().offline()
    one.feed(Counter.Increment(1)).add_done_callback(lambda done: done.exception())
    await fault.hit.wait()
    await asyncio.wait_for(offline, 5)
    await settle([one])
    await settle([two])
    assert store.openings == 4
    await close_all([one, two])
