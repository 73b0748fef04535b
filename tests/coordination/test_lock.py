"""`Lock` and `Election` on a group of three, in virtual time.

The tests use the simulator, because it makes races and faults repeatable.
"""

import asyncio
import random
from contextlib import suppress
from functools import partial
from typing import Any

import pytest

from mosaik import Client
from mosaik.coordination import KV, Election, Holder, Lock, LockLease, Put, target
from mosaik.errors import LeaseLost, LockUnavailable, Offline, OutcomeUnknown
from mosaik.machines import KeyValue
from mosaik.replica.apply.watchers import Watchers
from mosaik.state_machine.protocol.events import EventPage, EventRequest
from tests.coordination.cluster import simulated
from tests.simulation.world.node import SimNode
from tests.support.members import AnyGroup

AnyClient = Client[Any, Any, Any]


@pytest.mark.slow
def test_waiters_acquire_in_order_and_each_is_woken_once(monkeypatch: pytest.MonkeyPatch) -> None:
    order: list[int] = []
    polls: list[EventRequest] = []
    read = Watchers.read

    async def counted(self: Watchers, request: EventRequest) -> EventPage:
        polls.append(request)
        return await read(self, request)

    async def contend(group: AnyGroup, number: int) -> None:
        async with Lock(group, "job"):
            order.append(number)

    monkeypatch.setattr(Watchers, "read", counted)
    with simulated() as cluster:
        leader = cluster.leader
        lock = Lock(cluster.group(leader), "job")
        first = cluster.run(leader, lock.acquire())
        for number, node in enumerate(cluster.nodes * 3):
            cluster.start(node, contend(cluster.group(node), number))
            cluster.run_until(lambda number=number: len(polls) > number)  # type: ignore[misc]
        assert cluster.run(leader, lock.state()).waiters == 9
        cluster.run(leader, first.release())
        cluster.run_until(lambda: len(order) == 9)
    assert order == list(range(9))
    assert len(polls) == 9


@pytest.mark.slow
@pytest.mark.parametrize("timeout", [0, 0.5])
def test_held_lock_raises_after_the_timeout_and_leaves_no_waiter(timeout: float) -> None:
    async def scenario(group: AnyGroup) -> None:
        lock = Lock(group, "job", timeout=timeout)
        async with lock:
            with pytest.raises(LockUnavailable, match="job"):
                async with lock:
                    pytest.fail("the block was entered without the lock")
            assert (await lock.state()).waiters == 0
        assert (await lock.state()).holder is None

    with simulated() as cluster:
        node = cluster.followers[0]
        cluster.run(node, scenario(cluster.group(node)))


@pytest.mark.slow
@pytest.mark.parametrize("is_held", [False, True])
def test_acquire_cancelled_at_any_moment_leaves_nothing_behind(is_held: bool) -> None:
    async def scenario(lock: Lock) -> None:
        holder = Holder(b"", (await lock.acquire()).token) if is_held else None
        for milliseconds in range(0, 40, 2):
            attempt = asyncio.create_task(lock.acquire())
            await asyncio.sleep(milliseconds / 1000)
            attempt.cancel()
            with suppress(asyncio.CancelledError):
                await (await attempt).release()
            state = await lock.state()
            assert (state.holder, state.waiters) == (holder, 0)

    with simulated() as cluster:
        node = cluster.followers[0]
        cluster.run(node, scenario(Lock(cluster.group(node), "job")))


@pytest.mark.slow
def test_release_during_an_outage_longer_than_the_timeout_frees_the_lock_when_it_ends() -> None:
    with simulated() as cluster:
        node = cluster.followers[0]
        lock = Lock(cluster.group(node), "job", ttl=300)
        lease = cluster.run(node, lock.acquire())
        others = [each for each in cluster.nodes if each is not node]
        for other in others:
            other.crash()
        cluster.run(node, lease.release())
        cluster.run_for(35)
        for other in others:
            other.start()
        cluster.run_until(lambda: any(each.is_leader for each in cluster.nodes))
        cluster.run_for(2.5)
        assert cluster.run(node, lock.state()).holder is None


@pytest.mark.slow
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_acquire_whose_reply_is_lost_withdraws_after_the_outage(
    is_cancelled: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(target, "MEMBER_TIMEOUT", 1.0)
    with simulated() as cluster:
        leader, node = cluster.leader, cluster.followers[0]
        cluster.run(node, KV(cluster.group(node)).put("opens the session", b""))
        lock, last = Lock(cluster.group(leader), "job"), cluster.group(leader).log_position
        attempt = cluster.start(node, Lock(cluster.group(node), "job", ttl=300).acquire())
        while cluster.group(leader).log_position == last:
            cluster.run_for(0.0001)
        heal = cluster.isolate(node)
        if is_cancelled:
            with cluster.loop(node).as_running():
                attempt.cancel()
        with pytest.raises(asyncio.CancelledError if is_cancelled else OutcomeUnknown):
            cluster.finish(attempt)
        cluster.run_for(2)
        assert cluster.run(leader, lock.state()).holder is not None
        heal()
        cluster.run_until(lambda: cluster.run(leader, lock.state()).holder is None, limit=20)


@pytest.mark.slow
def test_waiter_finds_its_grant_after_the_event_was_compacted() -> None:
    with simulated(partial(KeyValue, history_events=2)) as cluster:
        leader, node = cluster.leader, cluster.followers[0]
        lock = Lock(cluster.group(leader), "job")
        first = cluster.run(leader, lock.acquire())
        waiter = cluster.start(node, Lock(cluster.group(node), "job").acquire())
        cluster.run_until(lambda: cluster.run(leader, lock.state()).waiters)
        heal = cluster.isolate(node)
        cluster.run(leader, first.release())
        cluster.run(leader, KV(cluster.group(leader)).transaction(then=[Put("a", b"")] * 5))
        heal()
        assert cluster.finish(waiter).token == first.token + 1


@pytest.mark.slow
def test_waiter_whose_lease_expired_queues_again() -> None:
    with simulated() as cluster:
        leader, node = cluster.leader, cluster.followers[0]
        lock = Lock(cluster.group(leader), "job")
        first = cluster.run(leader, lock.acquire())
        waiter = cluster.start(node, Lock(cluster.group(node), "job", ttl=1).acquire())
        cluster.run_until(lambda: cluster.run(leader, lock.state()).waiters)
        heal = cluster.isolate(node)
        cluster.run_until(lambda: not cluster.run(leader, lock.state()).waiters)
        heal()
        cluster.run(leader, first.release())
        assert cluster.finish(waiter).is_held


@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.slow
def test_holders_exclude_each_other_and_tokens_rise_under_faults(seed: int) -> None:
    leases: list[LockLease] = []
    rng = random.Random(seed)

    async def contend(group: AnyGroup) -> None:
        while True:
            with suppress(LeaseLost, Offline, OutcomeUnknown):
                async with Lock(group, "job", ttl=1.5) as lease:
                    assert not any(each.is_held for each in leases)
                    assert not leases or lease.token > leases[-1].token
                    leases.append(lease)
                    await asyncio.sleep(rng.uniform(0, 0.6))

    with simulated(seed=seed, snapshot_entries=20) as cluster:

        def start(node: SimNode) -> asyncio.Task[None]:
            cluster.loop(node).set_clock_rate(rng.uniform(0.96, 1.04))
            return cluster.start(node, contend(cluster.group(node)))

        tasks = [start(node) for node in cluster.nodes]
        for fault in ("pause", "partition", "crash") * 4:
            node = rng.choice([cluster.leader, *cluster.nodes])
            if fault == "crash":
                cluster.restart(node)
                tasks.append(start(node))
            elif fault == "pause":
                cluster.loop(node).pause()
                cluster.run_for(rng.uniform(0.5, 3))
                cluster.loop(node).resume()
            else:
                heal = cluster.isolate(node)
                cluster.run_for(rng.uniform(0.5, 3))
                heal()
            cluster.run_for(1)
        assert [task.exception() for task in tasks if task.done()] == []
    assert len(leases) > 20


def test_observer_sees_each_leader_through_resignation_and_crash() -> None:
    seen: list[bytes | None] = []

    async def observe(election: Election) -> None:
        async for leader in election.observe():
            seen.append(leader.value if leader else None)  # noqa: PERF401 - the loop never ends

    with simulated() as cluster:
        observer, (a, b) = cluster.leader, cluster.followers
        elections = {
            node: Election(cluster.group(node), "primary", ttl=2) for node in cluster.nodes
        }
        cluster.start(observer, observe(elections[observer]))
        cluster.run_until(lambda: seen)
        cluster.run(a, elections[a].campaign(b"a"))
        campaign = cluster.start(b, elections[b].campaign(b"b"))
        cluster.run_for(3)
        assert not campaign.done()
        cluster.run(a, elections[a].resign())
        lease = cluster.finish(campaign)
        assert cluster.run(a, elections[a].leader()) == Holder(b"b", lease.token)
        b.crash()
        cluster.run_until(lambda: len(seen) == 4)
    assert seen == [None, b"a", b"b", None]
