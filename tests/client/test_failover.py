"""A client in virtual time, while members crash, pause, drain and are cut off.

The tests use the simulator, because it times each fault exactly.
"""

import asyncio
import random
from contextlib import suppress
from typing import Any

import pytest

from mosaik import Consistency, Offline, OutcomeUnknown, QueryOffline
from mosaik.client.dispatch import order
from mosaik.coordination import KV
from mosaik.machines import Counter, KeyValue, Map
from mosaik.replica.sessions import session_table
from mosaik.state_machine.protocol.events import EventRequest
from mosaik.testing.linearizability import History, assert_linearizable
from tests.client.processes import AnyClient, ClientProcess, with_clients
from tests.coordination.cluster import Cluster
from tests.support.probes import machine_host_of

ADD = Counter.Increment(1)
VALUE = Counter.Value()


async def add(client: AnyClient) -> Any:
    return (await client.execute(ADD)).result


async def add_many(client: AnyClient, count: int) -> list[int]:
    return [
        each.result for each in await asyncio.gather(*(client.execute(ADD) for _ in range(count)))
    ]


def settle_on_leader(cluster: Cluster, process: ClientProcess) -> None:
    for _ in range(100):
        process.run(lambda client: client.query(VALUE))
        if process.client.member == cluster.leader.peer_id:
            return
        cluster.run_for(0.1)
    raise AssertionError("the client did not move to the leader")


def lose_reply(cluster: Cluster, process: ClientProcess) -> asyncio.Task[Any]:
    """Start a command that the leader applies although the client never gets its reply."""
    settle_on_leader(cluster, process)
    process.run(add)
    leader = cluster.leader
    before = leader.applied_index
    cluster.world.network.partition([leader.peer_id], [process.client.peer], one_way=True)
    task = process.start(add)
    cluster.run_until(lambda: all(node.applied_index > before for node in cluster.nodes))
    return task


@pytest.mark.slow
def test_pipelined_commands_stay_in_order_while_client_moves_to_leader() -> None:
    with with_clients() as (cluster, clients):
        process = clients.new(cluster.followers[0])
        process.run(lambda client: client.query(VALUE))
        cluster.run_for(4)
        assert process.client.member == cluster.followers[0].peer_id
        assert process.run(lambda client: add_many(client, 1100)) == list(range(1, 1101))
        assert process.client.member == cluster.leader.peer_id


@pytest.mark.slow
@pytest.mark.parametrize("applied", [1, 600])
def test_batches_that_lose_their_leader_halfway_are_applied_once_and_in_order(applied: int) -> None:
    with with_clients() as (cluster, clients):
        process = clients.new(timeout=60)
        settle_on_leader(cluster, process)
        leader = cluster.leader
        before = leader.applied_index
        task = process.start(lambda client: add_many(client, 1100))
        cluster.run_until(lambda: leader.applied_index >= before + applied)
        leader.crash()
        assert not task.done()
        assert cluster.finish(task) == list(range(1, 1101))
        assert process.run(lambda client: client.query(VALUE)) == 1100


def test_command_whose_reply_is_lost_is_applied_once() -> None:
    with with_clients() as (cluster, clients):
        process = clients.new()
        assert cluster.finish(lose_reply(cluster, process)) == 2
        assert process.run(lambda client: client.query(VALUE)) == 2


@pytest.mark.slow
def test_command_in_doubt_is_not_repeated_after_its_session_is_evicted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(session_table, "MAX_SESSIONS", 1)
    with with_clients() as (cluster, clients):
        process = clients.new()
        task = lose_reply(cluster, process)
        assert clients.new().run(add) == 3
        with pytest.raises(OutcomeUnknown, match="session has expired"):
            cluster.finish(task)
        assert process.run(add) == 4


@pytest.mark.slow
def test_evicted_idle_session_is_replaced_in_order(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session_table, "MAX_SESSIONS", 1)
    with with_clients() as (_, clients):
        process = clients.new()
        process.run(add)
        clients.new().run(add)
        assert process.run(lambda client: add_many(client, 5)) == [3, 4, 5, 6, 7]


@pytest.mark.slow
@pytest.mark.parametrize("has_written", [False, True])
def test_command_after_a_long_pause_survives_expired_session_and_failover(
    monkeypatch: pytest.MonkeyPatch, has_written: bool
) -> None:
    monkeypatch.setattr(session_table, "MAX_SESSIONS", 1)
    monkeypatch.setattr(order, "_PROBE_AFTER", 1)
    with with_clients() as (cluster, clients):
        process = clients.new(timeout=60)
        settle_on_leader(cluster, process)
        if has_written:
            process.run(add)
        clients.new().run(add)
        value = clients.new().run(add)
        cluster.run_for(2)
        leader = cluster.leader
        cluster.world.network.partition([leader.peer_id], [process.client.peer], one_way=True)
        task = process.start(lambda client: add_many(client, 2))
        cluster.run_for(0.1)
        leader.crash()
        assert cluster.finish(task) == [value + 1, value + 2]


@pytest.mark.slow
def test_probe_of_a_live_session_keeps_awaited_results(monkeypatch: pytest.MonkeyPatch) -> None:
    with with_clients() as (cluster, clients):
        process = clients.new()
        first = lose_reply(cluster, process)
        monkeypatch.setattr(order, "_PROBE_AFTER", 0)
        second = process.start(add)
        assert [cluster.finish(first), cluster.finish(second)] == [2, 3]


@pytest.mark.slow
def test_reader_writes_nothing_and_closed_writer_leaves_no_results() -> None:
    with with_clients() as (cluster, clients):
        leader, reader, writer = cluster.leader, clients.new(), clients.new()
        before = cluster.group(leader).log_position
        reader.run(lambda client: client.query(VALUE))
        reader.run(lambda client: client.close())
        assert cluster.group(leader).log_position == before
        writer.run(add)
        assert clients.cached_results(leader) == 1
        writer.run(lambda client: client.close())
        assert clients.cached_results(leader) == 0


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["crash", "pause", "isolate"])
def test_client_that_knew_only_the_failed_leader_continues_soon(fault: str) -> None:
    with with_clients() as (cluster, clients):
        leader = cluster.leader
        process = clients.new(leader)
        process.run(add)
        if fault == "crash":
            leader.crash()
        elif fault == "pause":
            cluster.loop(leader).pause()
        else:
            cluster.isolate(leader)
        started = cluster.now
        assert process.run(add) == 2
        assert cluster.now - started < 3.0  # An election takes up to 1 s.


@pytest.mark.slow
def test_client_that_cannot_reach_the_leader_uses_a_follower() -> None:
    with with_clients() as (cluster, clients):
        process = clients.new(cluster.leader, *cluster.followers)
        process.cut_off(cluster.leader)
        started = cluster.now
        assert [process.run(add) for _ in range(3)] == [1, 2, 3]
        assert cluster.now - started < 1.0


@pytest.mark.slow
def test_draining_leader_fails_no_command() -> None:
    with with_clients() as (cluster, clients):
        leader = cluster.leader
        process = clients.new(leader)

        async def count(client: AnyClient) -> list[int]:
            return [await add(client) for _ in range(60)]

        task = process.start(count)
        cluster.run_until(lambda: leader.applied_index > 10)
        leader.closing = True
        cluster.run(leader, cluster.group(leader).close())
        assert cluster.finish(task) == list(range(1, 61))


@pytest.mark.slow
def test_timeouts_without_quorum_tell_sent_commands_from_unsent_ones() -> None:
    with with_clients() as (cluster, clients):
        leader, followers = cluster.leader, cluster.followers
        process = clients.new(leader, timeout=4)
        process.run(add)
        for node in followers:
            node.crash()
        with pytest.raises(OutcomeUnknown):
            process.run(add)
        with pytest.raises(Offline, match="knows no leader"):
            process.run(add)
        with pytest.raises(QueryOffline):
            process.run(lambda client: client.query(VALUE))
        assert process.run(lambda client: client.query(VALUE, Consistency.WEAK)) == 1


@pytest.mark.slow
def test_each_call_fails_at_its_own_deadline() -> None:
    async def time_out(client: AnyClient, delay: float, timeout: float) -> float:
        await asyncio.sleep(delay)
        started = asyncio.get_running_loop().time()
        with pytest.raises(QueryOffline, match=f"timed out after {timeout:g} s"):
            await client.query(VALUE, timeout=timeout)
        return asyncio.get_running_loop().time() - started

    calls = [(0, 3.0), (0, 0.5), (0.2, 1.0), (0.7, 0.1), (0.7, 3.0), (2, 0.4), (4, 1.0)]
    with with_clients() as (cluster, clients):
        process = clients.new()
        process.run(lambda client: client.query(VALUE, timeout=0.3))
        process.cut_off(*cluster.nodes)

        async def run_all(client: AnyClient) -> list[float]:
            return await asyncio.gather(*(time_out(client, *call) for call in calls))

        assert process.run(run_all) == pytest.approx([timeout for _, timeout in calls], abs=0.05)


@pytest.mark.slow
def test_weak_query_on_a_stale_member_does_not_go_back_in_time() -> None:
    with with_clients() as (cluster, clients):
        leader, (stale, other) = cluster.leader, cluster.followers
        process = clients.new(leader, timeout=6)
        heal = cluster.isolate(stale)
        process.run(add)
        process.cut_off(leader, other)
        with pytest.raises(QueryOffline):
            process.run(lambda client: client.query(VALUE, Consistency.WEAK))
        assert process.client.member == stale.peer_id
        heal()
        assert process.run(lambda client: client.query(VALUE, Consistency.WEAK)) == 1


@pytest.mark.slow
def test_long_poll_moves_to_another_member_and_keeps_its_deadline() -> None:
    with with_clients(KeyValue) as (cluster, clients):
        leader = cluster.leader
        process, started = clients.new(leader), cluster.now
        woken = process.start(lambda c: c.read_events(EventRequest("a", since=0, wait=30)))
        idle = process.start(lambda c: c.read_events(EventRequest("b", since=0, wait=15)))
        cluster.run_for(12)
        leader.crash()
        clients.new().run(lambda client: KV(client).put("a", b"1"))
        assert [event.value for event in cluster.finish(woken).events] == [b"1"]
        assert cluster.finish(idle).events == ()
        assert cluster.now - started < 17


@pytest.mark.slow
def test_cancelled_long_poll_is_released_on_the_member() -> None:
    with with_clients(KeyValue) as (cluster, clients):
        waiting = machine_host_of(cluster.group(cluster.leader)).watchers._index
        process = clients.new(cluster.leader)
        task = process.start(lambda client: client.read_events(EventRequest(since=0, wait=60)))
        cluster.run_until(lambda: waiting)
        with process.loop.as_running():
            task.cancel()
        cluster.run_until(lambda: not waiting, limit=1.0)


def disturb(cluster: Cluster, rng: random.Random) -> None:
    """Crash, pause or isolate the leader for a while."""
    leader, seconds = cluster.leader, rng.uniform(0.2, 2.5)
    fault = rng.choice(["crash", "pause", "isolate"])
    if fault == "crash":
        leader.crash()
        undo = leader.start
    elif fault == "pause":
        cluster.loop(leader).pause()
        undo = cluster.loop(leader).resume
    else:
        undo = cluster.isolate(leader)
    cluster.run_for(seconds)
    undo()
    cluster.run_for(rng.uniform(0.5, 1.5))


def count_through_faults(seed: int, faults: int) -> list[int]:
    with with_clients(seed=seed, snapshot_entries=100) as (cluster, clients):
        rng, results, is_done = random.Random(seed), list[int](), False

        async def count(client: AnyClient) -> None:
            while not is_done:
                results.extend(await add_many(client, 3))
                await asyncio.sleep(0.4)

        tasks = [clients.new(timeout=60).start(count) for _ in range(2)]
        for _ in range(faults):
            disturb(cluster, rng)
        is_done = True
        for task in tasks:
            cluster.finish(task)
        assert sorted(results) == list(range(1, len(results) + 1))
        assert clients.new().run(lambda client: client.query(VALUE)) == len(results) > faults
        return results


@pytest.mark.slow
def test_simulation_with_clients_is_deterministic() -> None:
    assert count_through_faults(2, 2) == count_through_faults(2, 2)


@pytest.mark.slow
def test_counter_is_exact_through_fifty_leader_faults() -> None:
    count_through_faults(1, 50)


@pytest.mark.slow
def test_history_of_clients_is_linearizable_under_faults() -> None:
    seed = 1
    with with_clients(lambda: Map(str, int), seed=seed, snapshot_entries=100) as (cluster, clients):
        rng, history = random.Random(seed), History()

        async def work(client: AnyClient) -> None:
            while True:
                is_read = rng.random() < 0.5
                request = Map.Get("k") if is_read else Map.Insert("k", len(history))
                operation = history.begin("k", request)
                with suppress(OutcomeUnknown):
                    try:
                        if is_read:
                            history.end(operation, await client.query(request))
                        else:
                            history.end(operation, (await client.execute(request)).result)
                    except Offline, QueryOffline:
                        history.discard(operation)
                await asyncio.sleep(rng.uniform(0, 0.1))

        tasks = [clients.new(timeout=timeout).start(work) for timeout in (0.5, 1.5, 10)]
        for _ in range(10):
            disturb(cluster, rng)
        assert not any(task.done() for task in tasks)
        assert_linearizable(history)
