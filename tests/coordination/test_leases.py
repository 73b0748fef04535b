"""The rules of leases.

The tests use the simulator, because it gives each node its own clock.
"""

import asyncio
from collections.abc import Callable

import pytest

from mosaik.coordination import KV, Lease, Lock
from mosaik.errors import LeaseLost
from mosaik.machines.key_value import Delete, Get, Grant, Put, Renew, Transaction
from tests.coordination.cluster import Cluster, simulated
from tests.simulation.world.node import SimNode
from tests.support.probes import requests_of

Scenario = Callable[[Cluster], None]


def exists(cluster: Cluster, node: SimNode, key: str) -> bool:
    return cluster.run(node, KV(cluster.group(node)).get(key)) is not None


# -- scenarios ----------------------------------------------------------------------------------------


def renewal_races_with_expiry(cluster: Cluster) -> None:
    """The TTL passes while a renewal is in the leader's log, but not committed."""
    leader = cluster.leader
    lease = cluster.execute(leader, Grant(1))
    granted = cluster.now
    cluster.execute(leader, Put("a", b"", lease=lease))
    cluster.run_for(granted + 0.9 - cluster.now)
    heal = cluster.isolate(leader)
    renewal = cluster.submit(leader, Renew(lease))
    last = cluster.group(leader).log_position.index
    cluster.run_until(lambda: cluster.group(leader).log_position.index == last + 2)
    heal()
    assert cluster.finish(renewal)
    cluster.run_for(0.1)  # Until the expiry behind it has been applied too.
    assert exists(cluster, leader, "a"), "violation: a renewed lease was revoked"


def paused_leader_resumes(cluster: Cluster) -> None:
    """The lease is renewed with a new leader while the old one is paused past the TTL."""
    old = cluster.leader
    lease = cluster.execute(old, Grant(1.5))
    granted = cluster.now
    cluster.execute(old, Put("a", b"", lease=lease))
    cluster.run_for(0.02)
    # The replies to this read arrive during the pause. Afterwards they pass for a live quorum.
    with cluster.loop(old).as_running():
        read = cluster.group(old).query(Get("a"))
    read.add_done_callback(lambda _: read.exception())
    cluster.run_for(0.00001)
    cluster.loop(old).pause()
    cluster.run_for(0.02)
    heal = cluster.isolate(old)  # So its timer fires before it hears of the renewal.
    new = cluster.leader
    assert cluster.execute(new, Renew(lease))
    cluster.run_for(granted + 1.55 - cluster.now)
    cluster.loop(old).resume()
    cluster.run_for(0.05)
    assert cluster.execute(new, Renew(lease))  # So that the old leader has time to reconnect.
    heal()
    cluster.run_for(1.3)
    assert exists(cluster, new, "a"), "violation: a renewed lease was revoked"


def deposed_leader_forwards_its_expiry(cluster: Cluster) -> None:
    """The TTL passes during a leadership transfer, so the expiry reaches the log in the next term."""
    old, new = cluster.leader, cluster.followers[0]
    cluster.execute(old, Put("a", b"", ttl=2))
    cluster.run_for(1.9)
    cluster.world.network.extra_delay[new.peer_id] = 0.1
    cluster.run(old, cluster.group(old).transfer_leadership(new.peer_id))
    cluster.world.network.extra_delay.clear()
    cluster.run_for(0.2)
    assert exists(cluster, new, "a"), "violation: the expiry of another term was applied"
    cluster.run_for(1)
    assert not exists(cluster, new, "a")


def leader_crashes(cluster: Cluster) -> None:
    """The new leader waits for the rest of the TTL. The election does not count."""
    cluster.execute(cluster.leader, Put("a", b"", ttl=3))
    cluster.run_for(2.5)
    cluster.leader.crash()
    new = cluster.leader
    cluster.run_for(0.45)
    assert exists(cluster, new, "a"), "violation: time without a leader was counted"
    cluster.run_for(0.8)
    assert not exists(cluster, new, "a"), "violation: the key outlived its TTL"


def leadership_moves_every_second(cluster: Cluster) -> None:
    cluster.execute(cluster.leader, Put("a", b"", ttl=3))
    for _ in range(5):
        cluster.run_for(1)
        cluster.run(cluster.leader, cluster.group(cluster.leader).transfer_leadership())
    assert not exists(cluster, cluster.leader, "a"), "violation: the key outlived its TTL"


def leader_changes_after_a_renewal(cluster: Cluster) -> None:
    old = cluster.leader
    lease = cluster.execute(old, Grant(2))
    cluster.execute(old, Put("a", b"", lease=lease))
    cluster.run_for(1.7)
    sent = cluster.now
    assert cluster.execute(old, Renew(lease))
    cluster.run(old, cluster.group(old).transfer_leadership())
    cluster.run_for(sent + 1.9 - cluster.now)
    assert exists(cluster, old, "a"), "violation: a renewed lease was revoked"


def take_over(cluster: Cluster, lease: Lease) -> None:
    """Acquire the lock on the leader, and check that its previous holder has given it up by then."""

    async def acquire() -> bool:
        await Lock(cluster.group(leader), "job").acquire()
        return lease.is_held

    leader = cluster.leader
    assert not cluster.run(leader, acquire()), "violation: two processes hold the lock"


def hold(cluster: Cluster, node: SimNode) -> Lease:
    return cluster.run(node, Lock(cluster.group(node), "job", ttl=3).acquire())


def holder_is_paused(cluster: Cluster) -> None:
    holder = cluster.followers[0]
    lease = hold(cluster, holder)
    cluster.loop(holder).pause()
    take_over(cluster, lease)


def holder_with_slow_clock_is_cut_off(cluster: Cluster) -> None:
    holder = cluster.followers[0]
    cluster.loop(holder).set_clock_rate(0.96)
    cluster.loop(cluster.leader).set_clock_rate(1.04)
    lease = hold(cluster, holder)
    cluster.isolate(holder)
    take_over(cluster, lease)


def confirmation_of_a_renewal_is_late(cluster: Cluster) -> None:
    """The renewal commits at once, but the holder learns that 0.55 s later, and is then cut off."""
    holder = cluster.followers[0]
    lease = hold(cluster, holder)
    cluster.run_for(0.7)
    cluster.run_until(lambda: requests_of(cluster.group(holder)).commands_pending)
    cluster.loop(holder).pause()
    cluster.run_for(0.55)
    cluster.loop(holder).resume()
    cluster.run_for(0.05)
    cluster.loop(holder).pause()
    take_over(cluster, lease)


def holder_is_a_leader_without_quorum(cluster: Cluster) -> None:
    old = cluster.leader
    lease = hold(cluster, old)
    cluster.isolate(old)
    cluster.run_until(lambda: cluster.leader is not old)
    take_over(cluster, lease)


SCENARIOS: list[Scenario] = [
    renewal_races_with_expiry,
    paused_leader_resumes,
    deposed_leader_forwards_its_expiry,
    leader_crashes,
    leadership_moves_every_second,
    leader_changes_after_a_renewal,
    holder_is_paused,
    holder_with_slow_clock_is_cut_off,
    confirmation_of_a_renewal_is_late,
    holder_is_a_leader_without_quorum,
]


@pytest.mark.slow
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_lease_rule_holds(scenario: Scenario) -> None:
    """A scenario that needs a race does not get it with every seed."""
    for seed in (1, 2, 3):
        with simulated(seed=seed) as cluster:
            scenario(cluster)


@pytest.mark.slow
def test_checkpoints_thin_out_for_long_ttls_and_stop_with_the_last_lease() -> None:
    with simulated() as cluster:
        leader = cluster.leader

        def entries_in(seconds: float) -> int:
            before = cluster.group(leader).log_position.index
            cluster.run_for(seconds)
            return cluster.group(leader).log_position.index - before

        puts = tuple(Put(f"k{number}", b"", ttl=3600) for number in range(100))
        cluster.execute(leader, Transaction((), puts))
        assert entries_in(4) > entries_in(4) > 0
        cluster.execute(leader, Delete.prefix("k"))
        assert entries_in(3) == 0


@pytest.mark.slow
def test_leader_that_replays_its_log_continues_from_the_last_checkpoint() -> None:
    with simulated() as cluster:
        cluster.execute(cluster.leader, Put("a", b"", ttl=3))
        cluster.run_for(2.5)
        for node in cluster.nodes:
            node.crash()
        cluster.run_for(5)
        for node in cluster.nodes:
            node.start()
        assert exists(cluster, cluster.leader, "a")
        cluster.run_for(1.3)
        assert not exists(cluster, cluster.leader, "a")


@pytest.mark.slow
def test_wall_clock_jumps_do_not_change_a_ttl() -> None:
    with simulated() as cluster:
        leader = cluster.leader
        cluster.execute(leader, Put("a", b"", ttl=2))
        for jump in (60_000, -120_000):
            for node in cluster.nodes:
                cluster.loop(node).wall_offset_ms += jump
            cluster.execute(leader, Put("b", b""))
            cluster.run_for(0.9)
            assert exists(cluster, leader, "a")
        cluster.run_for(0.3)
        assert not exists(cluster, leader, "a")


@pytest.mark.slow
def test_key_expires_after_all_members_restart_from_snapshots() -> None:
    with simulated(snapshot_entries=1000) as cluster:
        cluster.execute(cluster.leader, Put("a", b"", ttl=3))
        for node in cluster.nodes:
            assert exists(cluster, node, "a")
            cluster.run(node, cluster.group(node).snapshot())
        for node in cluster.nodes:
            cluster.restart(node)
        leader = cluster.leader
        assert exists(cluster, leader, "a")
        cluster.run_for(3.2)
        assert not exists(cluster, leader, "a")


@pytest.mark.slow
def test_more_timers_than_fit_one_turn_all_fire() -> None:
    async def fill(kv: KV) -> None:
        for batch in range(6):
            await kv.transaction(then=[Put(f"{batch}/{n}", b"", ttl=1) for n in range(100)])

    with simulated() as cluster:
        cluster.run(cluster.leader, fill(KV(cluster.group(cluster.leader))))
        cluster.leader.crash()
        leader = cluster.leader
        cluster.run_for(2)
        assert cluster.run(leader, KV(cluster.group(leader)).page()).items == ()


@pytest.mark.slow
def test_lost_lease_signals_and_raises_at_the_end_of_its_block() -> None:
    async def work(lock: Lock) -> None:
        async with lock as lease:
            entered.set()
            await lease.lost()

    with simulated() as cluster:
        holder, entered = cluster.followers[0], asyncio.Event()
        task = cluster.start(holder, work(Lock(cluster.group(holder), "job", ttl=2)))
        cluster.run_until(entered.is_set)
        cluster.isolate(holder)
        with pytest.raises(LeaseLost, match="no renewal was confirmed"):
            cluster.finish(task)


def test_holder_keeps_its_lock_through_a_failover() -> None:
    with simulated() as cluster:
        old, holder = cluster.leader, cluster.followers[0]
        lease = hold(cluster, holder)
        cluster.loop(old).pause()
        cluster.run_for(4)
        assert lease.is_held
        assert cluster.run(holder, Lock(cluster.group(holder), "job").state()).holder is not None
