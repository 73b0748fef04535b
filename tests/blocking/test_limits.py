"""Blocking calls while the background thread is blocked, or after it has ended."""

import asyncio
import threading
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from mosaik.blocking import KV, Client, Dict, Election, Lock, Network, loop
from mosaik.blocking.limits import Limit, write_failure
from mosaik.errors import (
    DialError,
    GroupTerminated,
    LeaseLost,
    LockUnavailable,
    Offline,
    OutcomeUnknown,
    QueryOffline,
)
from mosaik.machines import Counter, KeyValue
from mosaik.services.operations import changes
from tests.blocking.support import ALONE, KEY, join, until

SHORT = 0.05
ADD = Counter.Increment(1)


@pytest.fixture(autouse=True)
def quick_probes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loop, "_PROBE_WAIT", 0.02)


@pytest.fixture
def own_thread(monkeypatch: pytest.MonkeyPatch) -> Iterator[loop.LoopThread]:
    monkeypatch.setattr(loop, "_current", loop.LoopThread())
    yield loop.current()
    loop.current().stop()


@contextmanager
def blocked() -> Generator[None]:
    """Block the loop. The wait ends by itself, so that a call which ignores its limit fails the test."""
    entered, left = threading.Event(), threading.Event()

    def block() -> None:
        entered.set()
        left.wait(20)

    loop.current().call_soon(block)
    assert entered.wait(20)
    try:
        yield
    finally:
        left.set()


@pytest.mark.slow
def test_each_kind_of_call_raises_its_own_error_while_the_loop_is_blocked(network: Network) -> None:
    hasty = Client("test", bootstrap=network.addresses, key=KEY, machine=KeyValue(), timeout=SHORT)
    kv = KV(hasty)
    ages = Dict.writer(network, "ages", str, int, key=KEY, consensus=ALONE, timeout=SHORT)
    calls: list[tuple[Callable[[], object], type[Exception]]] = [
        (hasty.connect, DialError),
        (lambda: hasty.leader, TimeoutError),
        (lambda: kv.put("key", b""), Offline),
        (lambda: kv.delete("key"), Offline),
        (lambda: kv.get("key"), QueryOffline),
        (lambda: next(kv.watch(timeout=SHORT)), QueryOffline),
        (Lock(hasty, "lock", timeout=SHORT).acquire, LockUnavailable),
        (lambda: Election(hasty, "election").campaign(b"", timeout=SHORT), LockUnavailable),
        (lambda: ages.__setitem__("ann", 1), Offline),
        (lambda: ages.group.execute(ADD, timeout=SHORT), Offline),
        (lambda: network.run(lambda _: asyncio.sleep(0), timeout=SHORT), TimeoutError),
        (hasty.close, TimeoutError),
    ]
    with ages, blocked():
        assert kv.watch().poll(SHORT) is None
        for call, error in calls:
            with pytest.raises(error, match="does not respond"):
                call()


def test_command_that_was_reported_as_not_applied_is_never_applied(network: Network) -> None:
    with join(network, KEY, Counter()) as group:
        with blocked(), pytest.raises(Offline) as raised:
            group.execute(ADD, timeout=SHORT)
        assert list(raised.value.commands) == [ADD]
        assert group.execute(ADD).result == 1


@pytest.mark.slow
def test_command_that_blocks_the_loop_has_an_unknown_outcome(network: Network) -> None:
    resumed = threading.Event()

    class Stuck(Counter):
        def apply(self, *args: Any, **kwargs: Any) -> Any:
            resumed.wait(20)
            return super().apply(*args, **kwargs)

    with join(network, KEY, Stuck()) as group:
        try:
            with pytest.raises(OutcomeUnknown, match="does not respond"):
                group.execute(ADD, timeout=3)
        finally:
            resumed.set()
        assert group.query(Counter.Value()) == 1


@pytest.mark.parametrize(
    ("method", "arguments"), [("upgrade", {}), ("leave", {"end_cluster": True})]
)
def test_change_of_unlimited_duration_outlasts_a_short_stall(
    network: Network, monkeypatch: pytest.MonkeyPatch, method: str, arguments: dict[str, bool]
) -> None:
    async def stall(*args: object, **kwargs: object) -> None:
        threading.Event().wait(0.2)
        await getattr(changes, method)(*args, **kwargs)

    monkeypatch.setattr("mosaik.blocking.group.EXECUTE_TIMEOUTS", 0)
    monkeypatch.setattr(f"mosaik.groups.group.{method}", stall)
    with join(network, KEY, Counter()) as group:
        getattr(group, method)(**arguments)


def test_failed_close_does_not_hide_the_error_of_the_block(network: Network) -> None:
    hasty = Client("test", bootstrap=network.addresses, key=KEY, machine=KeyValue(), timeout=SHORT)
    with blocked(), pytest.raises(DialError), hasty:
        pass
    with blocked():
        hasty.__exit__(OutcomeUnknown, None, None)


@pytest.mark.slow
def test_lease_is_reported_lost_while_the_loop_is_blocked(client: Client[Any, Any, Any]) -> None:
    lease = Lock(client, "blocked", ttl=2).acquire()
    with blocked():
        assert lease.lost()
        with pytest.raises(LeaseLost):
            lease.__exit__(None, None, None)


@pytest.mark.slow
def test_item_that_arrives_after_its_caller_gave_up_is_received_next(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    resumed = threading.Event()

    async def take_and_block(_: object) -> int:
        return 7 if resumed.wait(20) else 0

    with network.streams().consume(int, name="numbers", key=KEY) as consumer:
        monkeypatch.setattr("mosaik.streams.Consumer.recv", take_and_block)
        with pytest.raises(TimeoutError, match="may still take effect"):
            consumer.recv(timeout=2)
        resumed.set()
        until(lambda: consumer.try_recv() == 7, within=5)


@pytest.mark.slow
def test_call_without_a_timeout_outlasts_its_limit_only_while_the_loop_runs(
    own_thread: loop.LoopThread,
) -> None:
    limit = Limit(max_silence=2)
    own_thread.run(lambda: asyncio.sleep(2.2), limit=limit)
    with blocked(), pytest.raises(TimeoutError, match="Nothing was done"):
        own_thread.run(lambda: asyncio.sleep(0), limit=limit)


@pytest.mark.filterwarnings("ignore")  # The closed loop leaves its tasks behind.
def test_calls_fail_after_the_thread_has_ended(own_thread: loop.LoopThread) -> None:
    async def stop_loop() -> None:
        asyncio.get_running_loop().stop()
        await asyncio.Event().wait()

    with pytest.raises(OutcomeUnknown, match="has ended"):
        own_thread.run(stop_loop, limit=Limit(None, write_failure))
    with pytest.raises(GroupTerminated, match="has ended") as ended:
        own_thread.run(stop_loop)
    assert not ended.value.is_in_doubt
    assert not own_thread.finish(stop_loop)
