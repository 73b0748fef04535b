"""Unhappy ends: a bug, a full disk, a failed store, a handle closed while another is made."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import pytest

from mosaik.consensus import step
from mosaik.errors import (
    ApplyError,
    GroupTerminated,
    InternalError,
    Offline,
    OutcomeUnknown,
    StorageFull,
    StoragePoisoned,
    StorageUnavailable,
)
from mosaik.groups.runtime import apply as applier
from mosaik.groups.runtime.driver import Driver
from mosaik.groups.runtime.log.open import OpenedLog
from mosaik.groups.runtime.proposals import ProposalPipeline
from mosaik.machines import ApplyContext, Counter
from mosaik.primitives.entry import Entry
from mosaik.primitives.position import Cursor
from tests.groups.fakes import KEY, FakeStore, World, fast
from tests.groups.runtime.log.test_storage_faults import Fault, formed
from tests.groups.test_group import CounterGroup, close_all, join
from tests.waiting import turns, until


@pytest.mark.parametrize("where", ["in the core", "in the driver"])
async def test_a_bug_ends_the_replica_at_once(
    world: World, monkeypatch: pytest.MonkeyPatch, where: str
) -> None:
    """A core that stopped halfway through a step must not be stepped again, nor go on leading."""
    node = await world.node()
    group = join(node)
    await group.when().online()

    def broken(*_: Any) -> None:
        raise IndexError("planted by the test")

    ended = group.when().committed().advanced()
    if where == "in the core":
        monkeypatch.setattr(step, "_run_timers", broken)
    else:
        monkeypatch.setattr(Driver, "_send", broken)
        monkeypatch.setattr(Driver, "_perform_effects", broken)
    with pytest.raises(GroupTerminated) as error:  # and not: "certainly not done"
        await group.execute(Counter.Increment(1))
    assert isinstance(error.value.__cause__, InternalError)
    with pytest.raises(GroupTerminated):
        await ended
    assert not group.is_leader
    await group.close()


async def test_a_group_that_ends_while_its_store_is_away_does_not_open_it_again(
    world: World,
) -> None:
    group = join(await world.node())
    await group.when().online()
    running = group._running
    running._on_storage_error(StoragePoisoned("planted by the test"))
    await until(lambda: running.opened is None)
    running._on_fatal(InternalError("planted by the test"))
    await asyncio.wait([running.task], timeout=5)
    assert running.task.done()


def test_an_interrupted_replica_does_not_go_on(monkeypatch: pytest.MonkeyPatch) -> None:
    """Ctrl-C comes between a step and the write that it asked for. The loop is run on, as in a notebook."""
    loop = asyncio.new_event_loop()
    world = World()

    def interrupted(*_: Any) -> None:
        monkeypatch.undo()
        raise KeyboardInterrupt

    async def begin() -> CounterGroup:
        group = join(await world.node())
        await group.when().online()
        return group

    async def give(group: CounterGroup) -> None:
        await group.execute(Counter.Increment(1))

    group = loop.run_until_complete(begin())
    monkeypatch.setattr(Driver, "_perform_effects", interrupted)
    with pytest.raises(KeyboardInterrupt):
        loop.run_until_complete(give(group))
    with pytest.raises(GroupTerminated) as error:
        loop.run_until_complete(give(group))
    assert isinstance(error.value.__cause__, InternalError)
    loop.run_until_complete(world.close())
    loop.close()


@pytest.mark.slow_variants
@pytest.mark.parametrize("whose", ["ours", "the machine's", "the machine's, and no `Exception`"])
@pytest.mark.parametrize("replayed", [False, True])
async def test_an_error_in_a_later_turn_of_applying_ends_the_group(
    world: World, monkeypatch: pytest.MonkeyPatch, whose: str, replayed: bool
) -> None:
    """What is applied in many turns, or after reads from the store, is under the same guard as the first."""
    monkeypatch.setattr(applier, "SLICE", 0.0)
    node, store = await world.node(), FakeStore()
    group = join(node, store, fast(bootstrap_expect=1))
    await group.when().online()
    if replayed:
        await group.execute_many([Counter.Increment(1)] * 900)
        await group.close()
    once: list[int] = []
    landed, apply = ProposalPipeline.on_applied, Counter.apply

    def our_bug(
        pipeline: ProposalPipeline, entries: Sequence[Entry[Any]], results: Sequence[Any]
    ) -> None:
        if entries[-1].index > 500 and not once:
            once.append(entries[-1].index)
            raise IndexError("planted by the test")
        landed(pipeline, entries, results)

    def its_bug(machine: Counter, command: Any, context: ApplyContext) -> int:
        if context.cursor.index > 500:
            raise (asyncio.CancelledError if "no" in whose else IndexError)("planted by the test")
        return apply(machine, command, context)

    if whose == "ours":
        monkeypatch.setattr(ProposalPipeline, "on_applied", our_bug)
    else:
        monkeypatch.setattr(Counter, "apply", its_bug)
    if replayed:
        group = join(node, store, fast(bootstrap_expect=1))
    waiting = group.when().committed().reaches(10_000)

    async def use() -> None:
        if not replayed:
            await group.execute_many([Counter.Increment(1)] * 900)
        await waiting

    with pytest.raises(GroupTerminated) as error:
        await asyncio.wait_for(use(), 5)
    assert isinstance(error.value.__cause__, InternalError if whose == "ours" else ApplyError)
    with pytest.raises(GroupTerminated):
        await waiting
    await group.close()


async def test_a_machine_that_fails_at_every_start_is_named_at_every_call(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Until its store has closed the group is not gone; nobody may be told meanwhile to try again."""
    node, store = await world.node(), FakeStore()
    group = join(node, store, fast(bootstrap_expect=1))
    await group.when().online()
    await group.execute(Counter.Increment(1))
    await group.close()

    failed, closed, close = asyncio.Event(), asyncio.Event(), OpenedLog.close

    def fails(machine: Counter, command: Any, context: ApplyContext) -> int:
        failed.set()
        raise IndexError("planted by the test")

    async def close_late(opened: OpenedLog) -> None:
        await closed.wait()
        await close(opened)

    monkeypatch.setattr(Counter, "apply", fails)
    monkeypatch.setattr(OpenedLog, "close", close_late)
    group = join(node, store, fast(bootstrap_expect=1))
    await failed.wait()

    async def give() -> None:
        await group.execute(Counter.Increment(1))

    told = asyncio.create_task(give())
    await asyncio.wait([told], timeout=5)
    closed.set()
    with pytest.raises(GroupTerminated) as error:
        await told
    assert isinstance(error.value.__cause__, ApplyError)
    await group.close()


async def test_a_log_that_could_not_be_forgotten_is_not_called_forgotten(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, _, groups = await formed(world)

    async def full(_: OpenedLog) -> None:
        raise StorageFull("planted by the test")

    monkeypatch.setattr(OpenedLog, "retire", full)
    leaving = next(group for group in groups if not group.is_leader)
    with pytest.raises(StorageUnavailable, match="mosaik log reset") as error:
        await leaving.leave()
    assert isinstance(error.value.__cause__, StorageFull)
    await close_all(groups)


async def test_a_removal_that_the_store_interrupted_may_have_happened(world: World) -> None:
    _, stores, groups = await formed(world)
    other = next(i for i, group in enumerate(groups) if not group.is_leader)
    stores[other].gate.clear()
    asked = asyncio.ensure_future(groups[other].leave())
    await turns()
    Fault(stores[other], StoragePoisoned)
    stores[other].fail = lambda batch: StoragePoisoned("planted by the test")
    groups[other]._running.release_store(StoragePoisoned("planted"))
    stores[other].gate.set()
    with pytest.raises(OutcomeUnknown, match="it may still happen"):
        await asked
    stores[other].fail = lambda batch: None
    await close_all(groups)


async def test_a_machine_that_fails_beside_its_store_ends_the_group_once(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Closing the store fails, too, and must not be taken for the reason: it would be opened again."""
    closed: list[OpenedLog] = []
    close = OpenedLog.close

    async def failing(opened: OpenedLog) -> None:
        await close(opened)
        closed.append(opened)
        raise StorageFull("no room for the watermark")

    monkeypatch.setattr(OpenedLog, "close", failing)

    class Bad(Counter):
        def apply(self, command: Any, context: Any) -> Any:
            raise ValueError("bad luck")

    node = await world.node()
    stage = node.groups.with_key(KEY).with_state_machine(Bad())
    group = stage.with_log_storage(FakeStore()).with_consensus_config(fast()).join()
    await group.when().online()
    with pytest.raises(GroupTerminated, match="bad luck"):
        await group.execute(Counter.Increment(1))
    await asyncio.wait_for(group.close(), 5)
    assert len(closed) == 1


async def test_a_full_disk_is_told_to_callers(world: World) -> None:
    node = await world.node()
    store = FakeStore()
    group = join(node, store, fast(forward_timeout=0.3))
    await group.when().online()
    full = Fault(store, StorageFull, times=1_000_000)
    taken = group.execute(Counter.Increment(1))
    await full.hit.wait()
    await group.when().offline()
    with pytest.raises(OutcomeUnknown, match="this node's store cannot be written"):
        await taken
    with pytest.raises(Offline, match="this node's store cannot be written: planted by the test"):
        await group.execute(Counter.Increment(1))
    full.left = 0
    await group.when().online()
    assert (await group.execute(Counter.Increment(1))).result == 2  # the unknown one was done
    await group.close()


async def test_a_quorum_that_was_lost_before_the_store_failed_is_reported_back(
    world: World,
) -> None:
    nodes, _, groups = await formed(world)
    cut = next(i for i, group in enumerate(groups) if not group.is_leader)
    for i, node in enumerate(nodes):
        if i != cut:
            world.hub.separate(nodes[cut].peer, node.peer)
    await groups[cut].when().quorum_lost()
    groups[cut]._running._on_storage_error(StoragePoisoned("planted by the test"))
    world.hub.heal()
    await groups[cut].when().online()
    await groups[cut].when().quorum_restored()
    await close_all(groups)


async def test_joining_while_the_last_handle_closes_gives_one_that_lives(world: World) -> None:
    nodes, stores, groups = await formed(world)
    leader = next(i for i, group in enumerate(groups) if group.is_leader)
    closing = asyncio.ensure_future(groups[leader].close())
    await turns()
    again = join(nodes[leader], stores[leader], fast(bootstrap_expect=3))
    await closing
    groups[leader] = again
    await again.when().online()
    assert (await again.execute(Counter.Increment(1))).result == 1
    await close_all(groups)


async def test_a_machine_that_is_joined_again_holds_nothing_twice(world: World) -> None:
    """The log is applied from its start each time, to a machine that remembers the last time."""
    node, counter = await world.node(), Counter()
    counter.apply(Counter.Increment(100), ApplyContext(Cursor(), 0, b""))  # before anybody joined
    stage = node.groups.with_key(KEY).with_state_machine(counter).with_log_storage(FakeStore())
    builder = stage.with_consensus_config(fast(bootstrap_expect=1))
    for expected in (5, 10, 15):
        async with builder.join() as group:
            await group.when().online()
            assert (await group.execute(Counter.Increment(5))).result == expected


async def test_a_machine_that_cannot_be_emptied_is_named(world: World) -> None:
    class Stubborn(Counter):
        def reset(self) -> None:
            raise LookupError("planted by the test")

    stage = (await world.node()).groups.with_key(KEY).with_state_machine(Stubborn())
    async with stage.with_log_storage(FakeStore()).join() as group:
        with pytest.raises(GroupTerminated, match=r"Stubborn raised LookupError in reset\(\)"):
            await group.when().online()


async def test_closing_waits_for_the_end_however_often_it_is_asked(world: World) -> None:
    _, stores, groups = await formed(world)
    leader = next(i for i, group in enumerate(groups) if group.is_leader)
    stores[leader].gate.clear()
    given = groups[leader].feed(Counter.Increment(1))
    first = asyncio.ensure_future(groups[leader].close())
    await turns()
    first.cancel()
    await asyncio.wait([first])
    again = asyncio.ensure_future(groups[leader].close())
    await turns(10)
    assert not again.done(), "the store is still open"
    stores[leader].gate.set()
    await again
    assert groups[leader]._running.task.done()
    await asyncio.gather(given, return_exceptions=True)
    await close_all(groups)


@pytest.mark.slow
async def test_a_departure_that_was_given_up_ends_the_group_when_it_comes(world: World) -> None:
    nodes, stores, groups = await formed(world)
    leaving = next(i for i, group in enumerate(groups) if not group.is_leader)
    group = groups[leaving]
    session = await group.session()
    world.hub.isolate(nodes[leaving].peer)
    with pytest.raises(OutcomeUnknown, match="leave: no answer"):
        await group.leave()
    world.hub.heal()

    async def repeat(call: Callable[[], Awaitable[object]]) -> None:
        while True:  # a held command may be applied before the removal is
            await call()

    for call in (lambda: session.execute(Counter.Increment(1)), group.session):
        with pytest.raises(GroupTerminated, match="it was left"):
            async with asyncio.timeout(10):
                await repeat(call)
    await group.close()
    assert stores[leaving].retired == 1
    await close_all(groups)


async def test_nothing_is_written_to_a_log_that_is_being_retired(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another group may share the store, and the transaction."""
    running: list[bool] = []
    retire = OpenedLog.retire

    async def watched(opened: OpenedLog) -> None:
        running.append(group._driver._core is not None)
        await retire(opened)

    monkeypatch.setattr(OpenedLog, "retire", watched)
    group = join(await world.node())
    await group.when().online()
    await group.leave(end_cluster=True)
    assert running == [False]
