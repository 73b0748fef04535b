"""What callers see when a cluster is abandoned or lost, or a shared store fails."""

import asyncio

import pytest
from msgspec.structs import replace

from mosaik.errors import ClusterLost, StoragePoisoned
from mosaik.groups import Consistency, GroupKey
from mosaik.machines import Counter
from tests.groups.counters import all_online
from tests.replica.log.store_faults import Fault
from tests.support.fakes import FakeStore, fast
from tests.support.members import DISKLESS, Members
from tests.support.probes import port_of, report_of, view_of
from tests.waiting import until

pytestmark = pytest.mark.usefixtures("short_claim_timeout")


@pytest.fixture
def members(members: Members) -> Members:
    members.defaults.update(DISKLESS)
    return members


async def test_empty_cluster_is_abandoned_for_cluster_with_commands(members: Members) -> None:
    """Two nodes bootstrap separately and then meet. The one without commands joins the other."""
    one, other = await members.add(), await members.add()
    members.world.hub.separate(one.peer, other.peer)
    groups = [one.join(), other.join()]
    await all_online(members)
    await groups[0].execute_many([Counter.Increment(1)] * 7)
    reverted = groups[1].when().committed().reverted()
    members.world.hub.heal()
    await asyncio.wait_for(reverted, 10)
    await all_online(members)
    assert await groups[1].query(Counter.Value(), Consistency.STRONG) == 7
    assert (await groups[1].execute(Counter.Increment(1))).result == 8


async def test_two_clusters_with_commands_stay_separate(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    """Neither can be abandoned, so both keep running and log the divergence."""
    one, other = await members.add(), await members.add()
    members.world.hub.separate(one.peer, other.peer)
    groups = [one.join(), other.join()]
    await all_online(members)
    for group in groups:
        await group.execute(Counter.Increment(1))
    members.world.hub.heal()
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


@pytest.mark.slow
async def test_every_node_reports_a_split_until_one_cluster_is_gone(members: Members) -> None:
    peers = [(await members.add(consensus=fast(bootstrap_expect=2))).peer for _ in range(4)]
    members.world.hub.partition(peers[:2], peers[2:])
    groups = [member.join() for member in members]

    def reporting() -> int:
        problems = [each for group in groups for each in report_of(group).problems]
        return sum((each.code, each.severity) == ("split_cluster", "critical") for each in problems)

    for group in groups:
        await group.when().online()
        await group.execute(Counter.Increment(1))
    assert not reporting()
    members.world.hub.heal()
    await until(lambda: reporting() == 4)
    # After a restart, the nodes bond before they know that their commands are committed.
    await members.stop()
    groups = [member.join() for member in members]
    await until(lambda: reporting() == 4)
    await asyncio.gather(groups.pop().close(), groups.pop().close())
    await until(lambda: not reporting())


@pytest.mark.slow
async def test_survivor_refuses_writes_after_volatile_majority_restarts(members: Members) -> None:
    """Two of three in-memory voters restart, so acknowledged commands may be lost."""
    for _ in range(3):
        await members.add(
            host=await members.world.node(durable=False), storage=FakeStore(durable=False)
        )
    await members.form(3)
    survivor = members[0].group
    await survivor.execute(Counter.Increment(1))
    for member in members[1:]:
        members.world.hub.isolate(member.peer)
    for member in members[1:]:
        await member.stop()
    members.world.hub.heal()
    for member in members[1:]:
        member.join(storage=FakeStore(durable=False))
    await until(lambda: (view := view_of(survivor)) is not None and view.lost, 10)
    with pytest.raises(ClusterLost) as lost:
        survivor.execute(Counter.Increment(1))
    assert not lost.value.is_in_doubt
    assert await survivor.query(Counter.Value(), Consistency.WEAK) == 1


async def test_poisoned_store_is_reopened_by_every_group_in_it(members: Members) -> None:
    """The idle group must release the store too, or the other could never reopen it."""
    store, key = FakeStore(), GroupKey.from_secret("another group key for tests")
    member = await members.join(storage=store)
    await members.join(host=member.host, storage=store, key=key)
    one, two = members.groups
    assert one.id != two.id
    await all_online(members)
    assert store.openings == 2
    fault = Fault(store, StoragePoisoned)
    offline = two.when().offline()
    one.feed(Counter.Increment(1)).add_done_callback(lambda done: done.exception())
    await fault.hit.wait()
    await asyncio.wait_for(offline, 5)
    await all_online(members)
    assert store.openings == 4
