"""The blocking handles, used from the threads of one process. `assert_type` checks their types."""

import _thread
import asyncio
import pickle
import signal
import sys
import threading
import time
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any, assert_type

import pytest

import mosaik
from mosaik import Applied, GroupKey, Machine, PeerId, Rejected, command, coordination, query
from mosaik.blocking import (
    KV,
    Cell,
    Client,
    Dict,
    Election,
    Lock,
    Network,
    Once,
    PriorityQueue,
    Set,
    Vec,
)
from mosaik.blocking.handle import unwrap
from mosaik.blocking.loop import current
from mosaik.collections import OpenOptions, QueueEntry
from mosaik.coordination import Holder, Item
from mosaik.errors import (
    CodecError,
    ConfigError,
    DialError,
    GroupTerminated,
    LeaseLost,
    LockUnavailable,
)
from mosaik.machines import KeyValue
from mosaik.machines.key_value import Revoke
from mosaik.streams import Consumer, Producer
from tests.blocking.support import ALONE, KEY, join, until

AnyClient = Client[Any, Any, Any]


class Tally(Machine, name="tally"):
    total: int = 0

    @command
    def add(self, amount: int) -> int:
        if amount < 0:
            raise Rejected("negative")
        self.total += amount
        return self.total

    @query
    def text(self) -> str:
        return str(self.total)


def press_ctrl_c() -> None:
    if sys.platform == "win32":  # There, the console calls the handler in a new thread.
        signal.raise_signal(signal.SIGINT)
    else:
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)


@contextmanager
def interrupted(when: Callable[[], object] | None = None) -> Generator[None]:
    """Expect `KeyboardInterrupt`, and cause it once a condition holds."""
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with ThreadPoolExecutor(1) as pool, pytest.raises(KeyboardInterrupt):  # noqa: PT012
            if when is not None:
                pool.submit(until, when)
                pool.submit(press_ctrl_c)
            yield
    finally:
        signal.signal(signal.SIGINT, previous)


def test_group_and_client_return_typed_results(network: Network, tmp_path: Path) -> None:
    key = GroupKey.generate()
    with (
        join(network, key, Tally()) as group,
        Client("test", bootstrap=network.addresses, key=key, machine=Tally()) as client,
    ):
        assert assert_type(group.execute(Tally.add(1)), Applied[int]).result == 1
        assert assert_type(client.execute(Tally.add(1)).result, int) == 2
        assert assert_type(group.execute(Tally.add(1), idempotency_key="a").result, int) == 3
        assert assert_type(client.execute(Tally.add(1), idempotency_key="a").result, int) == 3
        for answer in (group.query_at(Tally.text()), client.query_at(Tally.text())):
            assert (assert_type(answer.result, str), answer.state_position) == ("3", group.applied)
        assert group.when().committed().reaches(group.feed(Tally.add(1))) == group.applied
        assert assert_type(client.query(Tally.text()), str) == group.query(Tally.text()) == "4"
        assert assert_type(group.leader, PeerId | None) == client.leader == network.peer
        assert group.backup(tmp_path / "backup") == (tmp_path / "backup").stat().st_size > 0
        with pytest.raises(Rejected, match="negative"):
            client.execute(Tally.add(-1))
        assert assert_type(client.execute_many([Tally.add(1)] * 2).results, list[int]) == [5, 6]
        with pytest.raises(TimeoutError, match=r"0\.01 s"):
            group.when(timeout=0.01).offline()
    with pytest.raises(GroupTerminated):
        client.execute(Tally.add(1))


def test_client_without_a_member_raises_on_entering(network: Network) -> None:
    client = Client("test", bootstrap=["127.0.0.1:1"], key=KEY, machine=KeyValue(), timeout=0.05)
    with pytest.raises(DialError), client:
        pass
    assert "closed" in repr(client)


def test_handle_refuses_a_target_that_is_not_blocking() -> None:
    target: Any = object()
    with pytest.raises(ConfigError, match=r"mosaik\.blocking"):
        KV(target)


def test_asynchronous_handles_refuse_a_blocking_client(client: AnyClient) -> None:
    target: Any = client
    for create in (coordination.KV, coordination.Lock, coordination.Election, coordination.watch):
        untyped: Any = create
        with pytest.raises(ConfigError, match="the Client is blocking"):
            untyped(*((target,) if create is coordination.KV else (target, "name")))


def test_handles_name_the_kind_of_target_that_they_need(client: AnyClient) -> None:
    kv: Any = KV(client)
    with pytest.raises(ConfigError, match="a Client or a Group, not KV"):
        Lock(kv, "name")
    target: Any = client
    with pytest.raises(ConfigError, match="needs a Network"):
        Dict.writer(target, "name", str, str, key=KEY)


def test_kv_on_another_machine_says_that_it_needs_key_value(network: Network) -> None:
    with join(network, GroupKey.generate(), Tally()) as group:
        for use in (lambda: KV(group).get("k"), lambda: KV(group).put("k", b"")):
            with pytest.raises(CodecError, match="whose machine is KeyValue"):
                use()


@pytest.mark.slow
def test_threads_that_share_a_lock_exclude_each_other(client: AnyClient) -> None:
    kv, lock = KV(client), Lock(client, "counter")

    def increment(_: int) -> int:
        with lock as lease:
            item = assert_type(kv.get("n"), Item | None)
            kv.put("n", b"%d" % (int(item.value) + 1 if item else 1))
            return lease.token

    with ThreadPoolExecutor(8) as pool:
        assert len(set(pool.map(increment, range(40)))) == 40
    assert [item.value for item in kv.items("n")] == [b"40"]


def test_lease_is_renewed_while_its_thread_blocks(client: AnyClient) -> None:
    with Lock(client, "slow", ttl=1) as lease:
        time.sleep(1.3)  # longer than the TTL
        assert not lease.lost(timeout=0)
        with pytest.raises(LockUnavailable):
            Lock(client, "slow", timeout=0).acquire()
    assert not lease.is_held


def test_lost_lease_ends_the_wait_and_fails_its_block(client: AnyClient) -> None:
    kv = KV(client)
    with pytest.raises(LeaseLost), kv.lease(ttl=1) as lease:  # noqa: PT012
        kv.put("attached", b"", lease=lease)
        client.execute(Revoke(lease.id))
        assert lease.lost()
    assert kv.get("attached") is None


def test_election_reports_campaign_and_resignation(client: AnyClient) -> None:
    election = Election(client, "primary")
    changes = election.observe()
    assert next(changes) is None
    lease = election.campaign(b"me")
    assert next(changes) == election.leader() == Holder(b"me", lease.token)
    election.resign()
    assert next(changes) is None


def test_watch_misses_no_event_between_polls(client: AnyClient) -> None:
    kv = KV(client)
    events = kv.watch("w/", since=kv.revision())
    assert events.poll(0.01) is None
    first = kv.put("w/1", b"1")
    kv.delete("w/1")
    assert (events.revision or 0) < first
    assert [assert_type(next(events).value, bytes | None) for _ in range(2)] == [b"1", None]


def test_ctrl_c_removes_a_waiter_from_the_queue(client: AnyClient) -> None:
    lock = Lock(client, "queue")
    with lock:
        with interrupted(when=lambda: lock.state().waiters):
            lock.acquire()
        assert lock.state().waiters == 0
    assert lock.state().holder is None


def test_ctrl_c_that_coincides_with_the_grant_releases_the_lock(
    client: AnyClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    acquire, handled = coordination.Lock.acquire, threading.Event()

    def interrupt(*_: object) -> None:
        handled.set()
        raise KeyboardInterrupt

    async def acquire_and_interrupt(self: coordination.Lock) -> coordination.LockLease:
        lease = await acquire(self)
        press_ctrl_c()
        handled.wait()  # Block the loop, so that the cancellation comes too late.
        return lease

    monkeypatch.setattr(coordination.Lock, "acquire", acquire_and_interrupt)
    lock = Lock(client, "race")
    with interrupted():
        signal.signal(signal.SIGINT, interrupt)
        lock.acquire()
    assert lock.state().holder is None


def test_call_from_the_loop_raises_instead_of_waiting(client: AnyClient) -> None:
    async def on_the_loop() -> int:
        return KV(client).revision()

    with pytest.raises(ConfigError, match="own event loop"):
        current().run(on_the_loop)


def test_collections_read_and_write_with_exact_types(network: Network) -> None:
    options: OpenOptions = {"key": KEY, "consensus": ALONE}
    with (
        Dict.writer(network, "map", str, int, **options) as ages,
        Vec.writer(network, "vec", int, **options) as vec,
        Set.writer(network, "set", str, **options) as names,
        Cell.writer(network, "cell", int, **options) as cell,
        Once.writer(network, "once", int, **options) as once,
        PriorityQueue.writer(network, "jobs", int, str, bytes, capacity=2, **options) as jobs,
        Dict.reader(network, "map", str, int, **options) as reader,
    ):
        assert assert_type(ages.insert("ann", 1), int | None) is None
        assert dict(reader.items()) == {"ann": assert_type(ages["ann"], int)}
        assert "bob" not in ages
        assert not hasattr(reader, "insert")
        # An argument may be another handle, or an iterator that uses one.
        assert names.extend(ages) == 1
        assert vec.extend(ages["ann"] + n for n in range(600)) == range(600)
        values = iter(vec)
        assert assert_type(vec.pop_back(), int) == 600
        assert list(values) == list(range(1, 601))
        assert (assert_type(vec[:2], list[int]), vec.get(-1), len(vec)) == ([1, 2], 599, 599)
        assert names & {"ann", "bob"} == {"ann"}
        with pytest.raises(TimeoutError):
            cell.wait(timeout=0.01)
        assert cell.compare_exchange(None, 3)
        assert assert_type(cell.wait(), int) == 3
        assert [once.set(1), once.set(2), once.get()] == [True, False, 1]
        jobs.extend([(2, "b", b""), (1, "a", b"")])
        assert [entry.key for entry in reversed(jobs)] == ["b", "a"]
        assert assert_type(jobs.pop_min(), QueueEntry[int, str, bytes]).key == "a"
        assert jobs.when(timeout=20).reaches(jobs.sync()) == jobs.version


def test_run_reaches_streams_and_loses_nothing_in_a_timeout(network: Network) -> None:
    async def connect(node: mosaik.Network) -> tuple[Producer[int], Consumer[int]]:
        producer = node.streams().produce(int, name="numbers", key=KEY)
        consumer = node.streams().consume(int, name="numbers", key=KEY)
        await producer.when().subscribed()
        return producer, consumer

    producer, consumer = network.run(connect, timeout=20)
    with pytest.raises(TimeoutError):
        network.run(lambda _: consumer.recv(), timeout=0.01)
    network.run(lambda _: producer.send(1))
    assert assert_type(network.run(lambda _: consumer.recv(), timeout=20), int) == 1


@pytest.mark.slow
def test_ctrl_c_that_interrupts_no_system_call_still_ends_the_wait(network: Network) -> None:
    """That happens to a signal that arrives just before the wait begins."""
    outlasted = threading.Event()

    async def interrupt_and_wait(_: object) -> None:
        await asyncio.sleep(0.1)  # No event shows that the caller waits.
        _thread.interrupt_main()
        await asyncio.sleep(10)
        outlasted.set()

    with interrupted():
        network.run(interrupt_and_wait)
    assert not outlasted.is_set()


def test_node_of_the_parent_process_is_refused_with_the_remedy_for_preload(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr("mosaik.blocking.loop._current", object())
        with pytest.raises(
            ConfigError, match=r"--preload.*first request.*`mosaik node -- COMMAND`"
        ):
            network.groups()


def test_pickling_a_handle_names_it_and_the_remedy(network: Network, client: AnyClient) -> None:
    with join(network, GroupKey.generate(), Tally()) as group:
        for handle in (client, network, group):
            remedy = rf"this {type(handle).__name__} .* worker .*Client\.from_config"
            for each in (handle, unwrap(handle)):
                with pytest.raises(TypeError, match=remedy):
                    pickle.dumps(each)
