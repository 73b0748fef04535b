"""`Group.execute` applies each command once and in order, in virtual time.

The tests use the simulator, to lose messages and crash nodes at exact moments.
"""

from collections.abc import Callable
from typing import Any

import pytest

from mosaik import (
    ConfigError,
    Consistency,
    IdempotencyConflict,
    Machine,
    Offline,
    OutcomeUnknown,
    command,
)
from mosaik.errors import ResultUnavailable
from mosaik.machines import Counter
from mosaik.protocol.calls.command_codec import CommandCodec
from mosaik.replica.sessions import idempotency, session_table
from mosaik.replica.sessions.keys import pages, results
from tests.client.processes import with_clients
from tests.coordination.cluster import simulated
from tests.groups.simulated_calls import ADD, add, deafen, start, value
from tests.support.probes import port_of, replica_of


@pytest.mark.slow
@pytest.mark.parametrize("delay", [0.0, 0.01, 0.03])
def test_commands_in_flight_when_the_leader_crashes_are_applied_once_in_order(delay: float) -> None:
    with simulated(Counter) as cluster:
        leader, node = cluster.leader, cluster.followers[0]
        before = add(cluster, node, 1)
        batch = start(cluster, node, lambda group: group.execute_many([ADD(1)] * 600))
        cluster.run_for(delay)
        leader.crash()
        after = add(cluster, node, 1)
        assert cluster.finish(after).result == value(cluster, node) == 602
        assert (before.result().result, batch.result().results) == (1, list(range(2, 602)))


@pytest.mark.slow
@pytest.mark.parametrize("snapshot_entries", [0, 10], ids=["log", "snapshot"])
def test_command_whose_reply_is_lost_gets_its_result(snapshot_entries: int) -> None:
    with simulated(Counter, snapshot_entries=snapshot_entries) as cluster:
        leader, node = cluster.leader, cluster.followers[0]
        heal = deafen(cluster, node)
        task = add(cluster, node, 5, timeout=60)
        cluster.run_for(10)
        for _ in range(60):
            cluster.finish(add(cluster, leader, 0))
        heal()
        assert cluster.finish(task).result == value(cluster, node) == 5
        restored = port_of(cluster.group(node)).activity.counters.snapshots_restored
        assert bool(restored) == bool(snapshot_entries)


@pytest.mark.slow
def test_abandoned_and_cancelled_commands_block_nothing() -> None:
    with simulated(Counter) as cluster:
        node = cluster.followers[0]
        heal = cluster.isolate(node)
        first, sent = add(cluster, node, 1, timeout=60), add(cluster, node, 10, timeout=0.1)
        with pytest.raises(OutcomeUnknown, match=r"timed out after 0\.1 s"):
            cluster.finish(sent)
        cluster.run_for(10)
        with pytest.raises(Offline, match="timed out"):
            cluster.finish(add(cluster, node, 100, timeout=0.1))
        with cluster.loop(node).as_running():
            cluster.group(node).execute(ADD(1000), timeout=60).cancel()
        last = add(cluster, node, 10_000, timeout=60)
        heal()
        assert cluster.finish(last).result == 11_001
        assert first.result().result == 1


@pytest.mark.slow
def test_command_that_timed_out_as_offline_is_not_sent_to_the_next_leader() -> None:
    with simulated(Counter) as cluster:
        leader, node = cluster.leader, cluster.followers[0]
        leader.crash()
        cluster.run_until(lambda: len(cluster.group(node).bonds()) == 1)
        first = add(cluster, node, 1)
        with pytest.raises(Offline):
            cluster.finish(add(cluster, node, 10, timeout=0.001))
        assert cluster.finish(add(cluster, node, 100)).result == first.result().result + 100 == 101


@pytest.mark.slow
def test_command_in_doubt_is_not_repeated_in_a_new_session(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session_table, "MAX_SESSIONS", 1)
    with simulated(Counter, snapshot_entries=10) as cluster:
        leader, node = cluster.leader, cluster.followers[0]
        heal = deafen(cluster, node)
        task = add(cluster, node, 5, timeout=60)
        cluster.run_for(10)
        for _ in range(60):
            cluster.finish(add(cluster, leader, 0))
        heal()
        with pytest.raises(OutcomeUnknown, match="session has expired"):
            cluster.finish(task)
        assert cluster.finish(add(cluster, node, 1)).result == 6


@pytest.mark.slow
def test_command_of_an_expired_session_does_not_follow_a_later_feed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(session_table, "MAX_SESSIONS", 1)
    with simulated(Counter) as cluster:
        node = cluster.followers[0]
        cluster.finish(add(cluster, node, 0))
        add(cluster, cluster.leader, 0)  # This ends the node's session before the node knows it.
        repeated = add(cluster, node, 1)
        fed = start(cluster, node, lambda group: group.feed(ADD(10)))
        assert cluster.finish(repeated).result == 1
        assert cluster.finish(fed) > cluster.finish(repeated)
        assert cluster.finish(add(cluster, node, 100)).result == 111


@pytest.mark.slow
def test_command_after_its_session_has_expired_survives_a_failover(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(session_table, "MAX_SESSIONS", 1)
    with simulated(Counter) as cluster:
        node, other = cluster.followers
        for each in (node, other):
            cluster.finish(add(cluster, each, 0))
        cluster.run_for(1)
        cluster.isolate(cluster.leader)
        assert cluster.finish(add(cluster, node, 1, timeout=60)).result == 1


@pytest.mark.slow
def test_group_has_no_session_or_deadline_unless_it_executes() -> None:
    with simulated(Counter) as cluster:
        node = cluster.leader
        running = replica_of(cluster.group(node))
        cluster.finish(start(cluster, node, lambda group: group.feed(ADD(1))))
        cluster.run_for(1)
        assert (value(cluster, node), len(running.host.applier.sessions)) == (1, 0)
        applied = cluster.finish(add(cluster, node, 1))
        cluster.run_for(15)
        assert (cluster.group(node).log_position.index, running.port.has_requests) == (
            applied,
            False,
        )


@pytest.mark.slow
def test_idempotency_key_holds_across_handles_and_restarts() -> None:
    with with_clients() as (cluster, clients):
        node, process = cluster.followers[0], clients.new()
        first = cluster.finish(add(cluster, node, 5, idempotency_key="a"))
        cluster.restart(node)
        for repeat in (
            cluster.finish(add(cluster, node, 5, idempotency_key="a")),
            process.run(lambda client: client.execute(ADD(5), idempotency_key="a")),
        ):
            assert (repeat, repeat.result) == (first, 5)
        with pytest.raises(IdempotencyConflict, match=f"index {first}"):
            process.run(lambda client: client.execute(ADD(6), idempotency_key="a"))
        with pytest.raises(ConfigError, match="idempotency_key"):
            add(cluster, node, 1, idempotency_key="")
        assert process.run(lambda client: client.execute(ADD(1))).result == 6


class Account(Machine, name="account"):
    @command
    def pay(self, amount: float, tags: set[int]) -> None: ...


def test_key_covers_the_command_as_it_is_decoded() -> None:
    codec = CommandCodec(Account())
    calls = Account.pay(1, {0, 8}), Account.pay(1.0, {8, 0}), Account.pay(2, {0, 8})
    first, equal, other = (codec.encode_key("a", codec.encode_checked(each)) for each in calls)
    assert first == equal != other


@pytest.mark.slow
def test_new_key_in_a_full_table_is_offline_and_a_dropped_result_is_unavailable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(idempotency, "MAX_KEYS", 6)
    monkeypatch.setattr(results, "RESULT_PAGE_BYTES", 1)
    monkeypatch.setattr(pages, "MEMORY_BUDGET", 1)
    with with_clients() as (cluster, clients):
        node, process = cluster.followers[0], clients.new()
        calls: list[Callable[[str], Any]] = [
            lambda key: cluster.finish(add(cluster, node, 1, idempotency_key=key)),
            lambda key: process.run(lambda client: client.execute(ADD(1), idempotency_key=key)),
        ]
        assert [calls[0]("a").result, calls[1]("b").result] == [1, 2]
        for call in calls:
            with pytest.raises(Offline, match="its share of 2") as full:
                call("c")
            assert full.value.commands == [ADD(1)]
            with pytest.raises(ResultUnavailable, match="do not repeat"):
                call("a")
        assert value(cluster, node) == 2


@pytest.mark.slow
@pytest.mark.parametrize("consistency", Consistency)
def test_query_at_returns_the_index_of_the_state(consistency: Consistency) -> None:
    with with_clients() as (cluster, clients):
        node, process, query = cluster.leader, clients.new(cluster.leader), Counter.Value()
        applied = process.run(lambda client: client.execute(ADD(5)))
        for answer in (
            cluster.finish(start(cluster, node, lambda group: group.query_at(query, consistency))),
            process.run(lambda client: client.query_at(query, consistency)),
        ):
            assert (answer.result, answer.state_position) == (5, applied)
