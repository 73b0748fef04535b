"""A holder keeps its lock, and a client its connection, while their own bulk data fills a slow link.

The tests use the simulator, because it limits the rate of a link.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from mosaik import Consistency
from mosaik.coordination import KV, Lock
from mosaik.errors import QueryOffline
from mosaik.machines import KeyValue
from mosaik.machines.key_value import Get, Put
from mosaik.services.server import connection
from mosaik.state_machine.protocol.events import EventRequest
from tests.client.processes import with_clients
from tests.support.probes import dispatcher_of

#: Each load takes longer than a TTL of 10 s at these bytes per second.
CLIENT_RATE, MEMBER_RATE = 50_000, 125_000
HUGE = bytes(700_000)
Load = Callable[[Any], Awaitable[object]]


async def many_writes(target: Any, count: int = 12) -> None:
    await target.execute_many([Put("row", bytes(64 << 10))] * count, timeout=60)


async def huge_write(target: Any) -> None:
    await target.execute(Put("row", HUGE))


async def huge_reads(target: Any) -> None:
    items = await asyncio.gather(*(KV(target).get("huge") for _ in range(3)))
    assert [item and item.value for item in items] == [HUGE] * 3


async def huge_event(target: Any) -> None:
    page = await target.read_events(EventRequest("huge", False, 0))
    assert len(page.events) == 1


async def batch_of_member(target: Any) -> None:
    await many_writes(target, 30)


async def calls_of_member(target: Any) -> None:
    put = Put("row", bytes(64 << 10))
    await asyncio.gather(*(target.execute(put, timeout=60) for _ in range(30)))


async def is_held_through(load: Load, target: Any) -> bool:
    lease, clock = await Lock(target, "job").acquire(), asyncio.get_running_loop().time
    began = clock()
    await load(target)
    assert clock() - began > lease.ttl
    return lease.is_held


def client_keeps_lock(load: Load) -> bool:
    with with_clients(KeyValue) as (cluster, clients):
        leader = cluster.leader
        if load in (huge_reads, huge_event):
            cluster.run(leader, KV(cluster.group(leader)).put("huge", HUGE))
        process = clients.new(leader, timeout=60)
        process.run(lambda client: client.connect())
        first = dispatcher_of(process.client).member.connection
        cluster.world.network.rates[process.client.peer] = CLIENT_RATE
        is_held = process.run(lambda client: is_held_through(load, client))
        return is_held and first is not None and not first.link.closed


def follower_keeps_lock(load: Load) -> bool:
    with with_clients(KeyValue) as (cluster, _):
        follower = cluster.followers[0]
        cluster.world.network.rates[follower.peer] = MEMBER_RATE
        return cluster.run(follower, is_held_through(load, cluster.group(follower)))


def slow(load: Load) -> object:
    return pytest.param(load, marks=pytest.mark.slow)


@pytest.mark.slow
@pytest.mark.parametrize("load", [many_writes, huge_write, huge_event, slow(huge_reads)])
def test_client_keeps_lock_and_connection_through_its_own_bulk(
    load: Load, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "IDLE_TIMEOUT", 10.0)  # Less than one huge frame takes.
    assert client_keeps_lock(load)


@pytest.mark.slow
@pytest.mark.parametrize("load", [batch_of_member, slow(calls_of_member)])
def test_follower_keeps_lock_through_its_own_bulk(load: Load) -> None:
    assert follower_keeps_lock(load)


@pytest.mark.slow_variants
@pytest.mark.parametrize("is_upload", [False, True], ids=["large event", "own upload"])
def test_watch_outlasts_its_timeout_while_the_link_moves_data(is_upload: bool) -> None:
    async def watch(client: Any) -> bytes | None:
        upload = asyncio.ensure_future(many_writes(client, 4 if is_upload else 1))
        await asyncio.sleep(0.1)
        event = await anext(KV(client).watch("key", since=0, timeout=3))
        await upload
        return event.value

    with with_clients(KeyValue) as (cluster, clients):
        leader, value = cluster.leader, bytes(1 if is_upload else 250_000)
        cluster.run(leader, KV(cluster.group(leader)).put("key", value))
        process = clients.new(leader)
        process.run(lambda client: client.connect())
        cluster.world.network.rates[process.client.peer] = CLIENT_RATE
        assert process.run(watch) == value


@pytest.mark.slow
def test_watch_without_a_quorum_times_out_although_the_link_moves_data() -> None:
    async def read_forever(client: Any) -> None:
        while True:
            await client.query(Get("key"), Consistency.WEAK)

    with with_clients(KeyValue) as (cluster, clients):
        leader, followers = cluster.leader, cluster.followers
        revision = cluster.run(leader, KV(cluster.group(leader)).put("key", bytes(20_000)))
        process = clients.new(leader)
        events = KV(process.client).watch("key", since=revision, timeout=4)
        process.start(read_forever)
        cluster.world.network.rates[process.client.peer] = CLIENT_RATE
        for node in followers:
            node.crash()
        began = cluster.now
        with pytest.raises(QueryOffline):
            process.run(lambda _: anext(events))
        assert cluster.now - began < 4.5
