"""What a replica does when its store fails: nothing more is acknowledged, and it starts from the disk."""

from __future__ import annotations

import asyncio
import inspect
import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

from mosaik.consensus import Persist
from mosaik.errors import (
    CorruptEntry,
    GroupTerminated,
    InvalidBatch,
    Offline,
    OutcomeUnknown,
    StorageError,
    StorageFormatTooNew,
    StorageFull,
    StorageMismatch,
    StoragePoisoned,
    StorageUnavailable,
)
from mosaik.groups import ConsensusConfig, Consistency, GroupKey, Observer
from mosaik.groups.runtime import lifecycle
from mosaik.groups.runtime.lifecycle import RunningGroup
from mosaik.groups.runtime.log import io, repair_fetch
from mosaik.groups.runtime.log.io import LogIO
from mosaik.machines import Counter
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage import LogIdentity
from mosaik.storage.backends.memory import MemoryEngine
from tests.groups.fakes import KEY, FakeLog, FakeNode, FakeStore, World, fast
from tests.groups.test_group import CounterGroup, close_all, join, settle
from tests.waiting import until


async def formed(
    world: World, **changes: Any
) -> tuple[list[FakeNode], list[FakeStore], list[CounterGroup]]:
    nodes = [await world.node() for _ in range(3)]
    stores = [FakeStore() for _ in nodes]
    config = fast(bootstrap_expect=3, **changes)
    groups = [join(node, store, config) for node, store in zip(nodes, stores, strict=True)]
    await settle(groups)
    return nodes, stores, groups


class Fault:
    """Fails the next ``times`` batches that hold entries."""

    def __init__(
        self, store: FakeStore, error: Callable[[str], StorageError], times: int = 1
    ) -> None:
        self.error = error
        self.left = times
        self.hit = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        store.fail = self.fail

    def fail(self, batch: WriteBatch[Any]) -> Exception | None:
        if not self.left or not batch.entries:
            return None
        self.left -= 1
        self._loop.call_soon_threadsafe(self.hit.set)
        return self.error("planted by the test")


async def test_a_leader_whose_write_fails_steps_aside_and_comes_back(world: World) -> None:
    _, stores, groups = await formed(world)
    leader = next(i for i, group in enumerate(groups) if group.is_leader)
    await groups[leader].execute(Counter.Increment(1))
    bonds = list(groups[leader].bonds())
    Fault(stores[leader], StoragePoisoned)
    [outcome] = await asyncio.gather(
        groups[leader].execute(Counter.Increment(1)), return_exceptions=True
    )
    await settle(groups)
    assert stores[leader].openings == 2
    assert list(groups[leader].bonds()) == bonds  # they stayed
    values = {await group.query(Counter.Value()) for group in groups}
    # The followers may have committed it without this disk; whatever was said of it must be true.
    assert len(values) == 1
    if isinstance(outcome, OutcomeUnknown):
        assert values < {1, 2}
    else:
        assert values == ({1} if isinstance(outcome, Offline) else {2})
    await groups[leader].execute(Counter.Increment(1))
    await close_all(groups)


async def test_nothing_is_acknowledged_by_an_opening_after_its_failure(world: World) -> None:
    node = await world.node()
    store = FakeStore()
    group = join(node, store)
    await group.when().online()
    fault = Fault(store, StoragePoisoned)
    lost = group.execute(Counter.Increment(100))
    await fault.hit.wait()
    with pytest.raises(Offline):  # the next term's first entry lies where it would have been
        await lost
    await group.when().online()
    assert store.openings == 2
    assert (await group.execute(Counter.Increment(1))).result == 1  # the failed write is not in it
    await group.close()


async def test_the_planted_bug_that_goes_on_in_memory_acknowledges_what_no_disk_holds(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await world.node()
    store = FakeStore()
    group = join(node, store)
    await group.when().online()

    def swallowing(opened: LogIO, write: Persist) -> None:
        opened._log.write(write.batch, lambda error: opened._on_persisted(write.sequence))

    monkeypatch.setattr(LogIO, "write", swallowing)
    Fault(store, StoragePoisoned)
    applied = await group.execute(Counter.Increment(100))
    assert applied.result == 100  # acknowledged
    assert all(log.get(applied) is None for log in store.opened.values())  # and nowhere
    await group.close()


async def test_after_three_failures_the_group_ends_with_the_cause(world: World) -> None:
    node = await world.node()
    store = FakeStore()
    group = join(node, store)
    await group.when().online()
    fault = Fault(store, StoragePoisoned, times=100)
    ended = group.when().committed().advanced()
    group.feed(Counter.Increment(1))
    await fault.hit.wait()
    with pytest.raises(GroupTerminated) as error:
        await asyncio.wait_for(ended, 10)
    assert isinstance(error.value.__cause__, StoragePoisoned)
    assert store.openings == 3
    await group.close()


def damaged(reason: str) -> CorruptEntry:
    return CorruptEntry(1, reason)


@pytest.mark.parametrize("error", [damaged, StorageMismatch, StorageFormatTooNew, InvalidBatch])
async def test_what_another_opening_would_only_find_again_ends_the_group_at_once(
    world: World, monkeypatch: pytest.MonkeyPatch, error: Callable[[str], StorageError]
) -> None:
    monkeypatch.setattr(
        repair_fetch, "MAX_WAIT", 0.1
    )  # nobody else could give back what is damaged
    node = await world.node()
    store = FakeStore()
    group = join(node, store)
    await group.when().online()
    fault = Fault(store, error)
    ended = group.when().committed().advanced()
    group.feed(Counter.Increment(1))
    await fault.hit.wait()
    with pytest.raises(GroupTerminated) as raised:
        await asyncio.wait_for(ended, 10)
    assert type(raised.value.__cause__) is type(error(""))
    assert store.openings == 1
    await group.close()


async def test_the_planted_bug_that_hopes_serves_on_a_strangers_store(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lifecycle, "_PERMANENT_ERRORS", ())
    node = await world.node()
    store = FakeStore()
    group = join(node, store)
    await group.when().online()
    Fault(store, StorageMismatch)
    with pytest.raises(Offline):  # said by the opening after the failed one
        await asyncio.wait_for(group.execute(Counter.Increment(1)), 10)
    await asyncio.wait_for(group.when().online(), 10)
    assert store.openings == 2
    await group.close()


async def test_a_full_disk_delays_and_loses_nothing(world: World) -> None:
    node = await world.node()
    store = FakeStore()
    group = join(node, store)
    await group.when().online()
    Fault(store, StorageFull, times=2)
    assert (await group.execute(Counter.Increment(1))).result == 1
    assert store.openings == 1
    await group.close()


async def test_a_leader_without_room_lets_another_lead(world: World) -> None:
    _, stores, groups = await formed(world)
    leader = next(i for i, group in enumerate(groups) if group.is_leader)
    # The first command also changes the hard state, for which messages wait; a later one does not.
    await groups[leader].execute(Counter.Increment(1))
    full = Fault(stores[leader], StorageFull, times=1000)
    changed = groups[leader].when().leader_changed()
    pending = groups[leader].execute(Counter.Increment(1))
    await asyncio.wait_for(changed, 5)
    full.left = 0
    await asyncio.gather(pending, return_exceptions=True)
    await settle(groups)
    assert len({await group.query(Counter.Value()) for group in groups}) == 1
    await close_all(groups)


@pytest.mark.slow
async def test_a_store_that_is_away_is_tried_for_as_long_as_it_takes(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Over a long night, and on a disk without room: neither says that anything is wrong with the store."""
    pauses: list[float] = []
    store = FakeStore()
    group = join(await world.node(), store)
    await group.when().online()

    async def pause(_: RunningGroup, seconds: float, error: StorageError, count: str) -> None:
        pauses.append(seconds)
        if len(pauses) == 1500:
            store.refuse_open = None
        await asyncio.sleep(0)  # the turn

    monkeypatch.setattr(RunningGroup, "_back_off", pause)
    store.refuse_open = StorageFull("planted by the test")
    group._running._on_storage_error(StoragePoisoned("planted by the test"))
    await until(lambda: len(pauses) >= 1500)
    await group.when().online()
    assert max(pauses) == 10
    await group.execute(Counter.Increment(1))
    await group.close()


async def test_a_poisoned_store_is_let_go_by_any_number_of_groups(world: World) -> None:
    """None after another on the stack, which has an end."""
    node, store = await world.node(), FakeStore()
    stages = [
        node.groups.with_key(
            GroupKey.from_secret(f"a key for tests that nobody else uses {number}")
        )
        for number in range(20)
    ]
    groups = [
        stage.with_state_machine(Counter())
        .with_log_storage(store)
        .with_consensus_config(fast())
        .join()
        for stage in stages
    ]
    await asyncio.gather(*(group.when().online() for group in groups))
    depths: list[int] = []
    for group in groups:
        detach = group._driver.detach

        def noting(detach: Callable[[], None] = detach) -> None:
            depths.append(len(inspect.stack(0)))
            detach()

        group._driver.detach = noting  # type: ignore[method-assign]  # of this one alone
    groups[0]._running._on_storage_error(StoragePoisoned("planted by the test"))
    assert len(depths) == len(groups)
    assert max(depths) <= min(depths) + 2
    await asyncio.gather(*(group.when().online() for group in groups))
    await close_all(groups)


async def test_a_leader_whose_disk_hangs_lets_another_lead(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No error comes of it, and the others would go on with him."""
    monkeypatch.setattr(io, "WRITE_STALL_TIMEOUT", 0.3)
    _, stores, groups = await formed(world)
    leader = next(i for i, group in enumerate(groups) if group.is_leader)
    await groups[leader].execute(Counter.Increment(1))
    stores[leader].gate.clear()
    try:
        changed = groups[leader].when().leader_changed()
        pending = groups[leader].execute(Counter.Increment(1))
        with pytest.raises(OutcomeUnknown, match="has not returned"):
            await pending
        await asyncio.wait_for(changed, 5)
        with pytest.raises(Offline, match="has not returned"):
            await groups[leader].execute(Counter.Increment(1))
        await groups[leader - 1].execute(Counter.Increment(1))
    finally:
        stores[leader].gate.set()
    await settle(groups)
    assert len({await group.query(Counter.Value()) for group in groups}) == 1
    await close_all(groups)


@pytest.mark.slow
async def test_a_leader_without_room_takes_nothing_from_others_either(world: World) -> None:
    """Nobody else can lead here. What it took would be applied when there is room, with each repetition."""
    store = FakeStore()
    group = join(await world.node(), store)
    await group.when().online()
    observer = join(await world.node(), FakeStore(), fast().with_leadership(Observer()))
    await observer.when().online()
    await observer.execute(Counter.Increment(1))
    full = Fault(store, StorageFull, times=10_000)
    outcomes = await asyncio.gather(
        group.execute(Counter.Increment(1)),
        observer.execute(Counter.Increment(1)),
        return_exceptions=True,
    )
    with pytest.raises(Offline, match="cannot write"):
        await observer.execute(Counter.Increment(100))
    full.left = 0
    await group.when().online()
    assert await group.query(Counter.Value()) < 100
    assert all(not isinstance(each, GroupTerminated) for each in outcomes)
    await close_all([observer, group])


def slow_sync(batch: WriteBatch[Any]) -> None:
    """What a disk does that has other things to do."""
    threading.Event().wait(0.1)


async def test_a_slow_disk_holds_up_nothing_but_its_own_writes(world: World) -> None:
    """The sync blocks its thread, never the event loop."""
    _, stores, groups = await formed(world, election_timeout=1.0)
    leader = next(i for i, group in enumerate(groups) if group.is_leader)
    for store in stores:
        store.fail = slow_sync
    began = time.monotonic()
    waiting = asyncio.gather(*(groups[leader].execute(Counter.Increment(1)) for _ in range(500)))
    turns = 0
    while not waiting.done():
        await asyncio.sleep(0.001)  # a timer, so that a loop that stands still is seen
        turns += 1
    await waiting
    assert time.monotonic() - began >= 0.1
    assert turns >= 20  # a loop that waited for the disk would have had a few
    assert groups[leader].is_leader
    assert await groups[leader].query(Counter.Value(), Consistency.WEAK) == 500
    for store in stores:
        store.fail = lambda batch: None
    await close_all(groups)


async def test_what_was_applied_is_replayed_when_the_disk_does_not_hold_it(world: World) -> None:
    """Not even a machine that is ahead of its disk is trusted."""
    node = await world.node()
    store = FakeStore()
    group = join(node, store)
    await group.when().online()
    await group.execute_many([Counter.Increment(1)] * 5)
    log = next(iter(store.opened.values()))
    fault = Fault(store, StoragePoisoned)

    def forget(batch: WriteBatch[Any]) -> Exception | None:
        error = fault.fail(batch)
        if error is not None:
            del log.rows[-2:]  # what a failed sync may do
        return error

    store.fail = forget
    with pytest.raises(Offline):
        await group.execute(Counter.Increment(1))
    await group.when().online()
    assert await group.query(Counter.Value()) == 3
    await group.close()


async def test_a_store_that_is_out_of_reach_is_tried_until_it_is_back(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A database server restarts: that takes longer than a few failures."""
    monkeypatch.setattr(lifecycle, "_MAX_BACKOFF", 0.0)
    node, store, back = await world.node(), FakeStore(), asyncio.Event()
    loop, log = asyncio.get_running_loop(), store.log

    def away(identity: LogIdentity, decode: Any = None) -> FakeLog:
        if store.openings < 3 * lifecycle.MAX_FAILURES:
            store.openings += 1
            raise StorageUnavailable("the server restarts")
        loop.call_soon_threadsafe(back.set)
        return log(identity, decode)

    group = join(node, store)
    await group.when().online()
    monkeypatch.setattr(store, "log", away)
    Fault(store, StoragePoisoned)
    with pytest.raises((Offline, OutcomeUnknown)):
        await group.execute(Counter.Increment(1))
    await back.wait()
    await group.when().online()
    assert (await group.execute(Counter.Increment(1))).result >= 1
    await group.close()


async def test_what_a_shorter_store_lacks_is_not_called_applied(world: World) -> None:
    nodes, stores, groups = await formed(world)
    other = next(i for i, group in enumerate(groups) if not group.is_leader)
    last = (await groups[other].execute_many([Counter.Increment(1)] * 5)).end
    world.hub.isolate(nodes[other].peer)
    (log,) = stores[other].opened.values()
    del log.rows[-2:]
    shorter = groups[other].when().committed().reverted()
    groups[other]._running._on_storage_error(StoragePoisoned("planted by the test"))
    assert await asyncio.wait_for(shorter, 5) < last
    assert await groups[other].query(Counter.Value(), Consistency.WEAK) < 5
    await close_all(groups)


async def test_a_store_that_comes_back_empty_answers_for_nothing_that_was_given_before(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next history has the same terms and indices, and another command where this one was accepted."""
    node = await world.node(durable=False)
    stage = node.groups.with_key(KEY).with_state_machine(Counter())
    group = stage.with_consensus_config(ConsensusConfig(bootstrap_delay=0.1)).join()
    await group.when().online()
    for _ in range(3):
        await group.execute(Counter.Increment(1))
    commit = MemoryEngine.commit

    def fails(*_: object) -> None:
        monkeypatch.setattr(MemoryEngine, "commit", commit)
        raise MemoryError("planted by the test")

    monkeypatch.setattr(MemoryEngine, "commit", fails)
    lost = group.execute(Counter.Increment(1000))
    await group.when().offline()
    await group.when().online()
    for done in range(1, 7):
        assert (await group.execute(Counter.Increment(1))).result == done
    with pytest.raises(OutcomeUnknown):
        await lost
    await group.close()


async def test_a_newcomer_does_not_call_undone_what_its_leader_took(world: World) -> None:
    """Its first write of entries fails, and then no leader can be reached: it gives up the history."""
    config = fast(forward_timeout=3.0)
    leader = await world.node()
    first = join(leader, FakeStore(), config)
    await first.when().online()
    newcomer, store = await world.node(), FakeStore()
    writing, committed = threading.Event(), threading.Event()

    def fail(batch: WriteBatch[Any]) -> Exception | None:
        if not batch.entries or committed.is_set():
            return None
        writing.set()
        assert committed.wait(10)
        return StoragePoisoned("planted by the test")

    store.fail = fail
    second = join(newcomer, store, config)
    await until(lambda: second.leader is not None)
    given = second.execute(Counter.Increment(100))
    await until(writing.is_set)
    await until(lambda: first._running.machine.query(Counter.Value()) == 100)
    world.hub.separate(leader.peer, newcomer.peer)
    committed.set()
    with pytest.raises(OutcomeUnknown):
        await given
    assert await first.query(Counter.Value()) == 100
    world.hub.heal()
    await close_all([first, second])
