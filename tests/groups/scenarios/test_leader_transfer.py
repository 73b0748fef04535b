"""A graceful leader change fails no command and no query, whichever node submits it."""

from __future__ import annotations

import asyncio
import threading
import warnings
from collections.abc import Callable
from typing import Any

import pytest

from mosaik.errors import GroupTerminated
from mosaik.groups import Group, Observer
from mosaik.machines import Counter
from mosaik.replica.bonds.bond import Bond, BondEvent
from tests.groups.counters import CounterGroup, close_all, join, settle
from tests.support.fakes import FakeStore, World, fast
from tests.support.probes import driver_of, peer_of, replica_of, requests_of, view_of
from tests.waiting import turns, until

#: Long timeouts ensure that the planned election is the only one.
CONFIG = fast(bootstrap_expect=3, election_timeout=5.0, forward_timeout=10.0, query_timeout=10.0)
ONE = Counter.Increment(1)


async def cluster(world: World, *, durable: bool = True) -> list[CounterGroup]:
    """Return the leader, two followers and an observer."""
    groups = [join(await world.node(), FakeStore(durable=durable), CONFIG) for _ in range(3)]
    await settle(groups)
    groups.sort(key=lambda group: not group.is_leader)
    groups.append(
        join(await world.node(), FakeStore(durable=durable), CONFIG.with_leadership(Observer()))
    )
    await groups[3].when().online()
    await until(lambda: all(len(group.bonds()) == 3 for group in groups))
    return groups


async def submit_until(stop: asyncio.Event, group: CounterGroup) -> int:
    """Submit every kind of call, one per turn of the event loop. Return the number of commands."""
    count = 0
    kinds: list[tuple[int, Callable[[], Any]]] = [
        (1, lambda: group.execute(ONE)),
        (3, lambda: group.execute_many([ONE] * 3)),
        (1, lambda: group.feed(ONE)),
    ]
    ordered: list[Any] = []
    others: list[asyncio.Future[Any]] = []
    while not stop.is_set():
        for commands, call in kinds:
            ordered.append(call())
            count += commands
            await turns()
        others.append(group.query(Counter.Value()))
    indices = [getattr(each, "start", each) for each in await asyncio.gather(*ordered)]
    await asyncio.gather(*others)
    assert indices == sorted(set(indices))
    return count


@pytest.mark.slow
@pytest.mark.parametrize("how", ["transfer_leadership", "close", "leave", "close in memory"])
async def test_leader_change_under_load_applies_every_command_once(world: World, how: str) -> None:
    groups = await cluster(world, durable=how != "close in memory")
    staying, stop = groups if how == "transfer_leadership" else groups[1:], asyncio.Event()
    writers = asyncio.gather(*(submit_until(stop, group) for group in staying))
    await groups[0].when().committed().reaches(groups[0].applied + 50)
    term = groups[0].term
    own: list[asyncio.Future[Any]] = [
        groups[0].execute_many([ONE] * 700),
        groups[0].query(Counter.Value()),
    ]
    await getattr(groups[0], how.split(maxsplit=1)[0])()
    await until(lambda: all(group.term > term for group in staying))
    stop.set()
    await asyncio.gather(*own)
    total = 700 + sum(await writers)
    for group in staying:
        await group.execute(Counter.Increment(0))  # Waits for this node's fed commands.
    assert await groups[3].query(Counter.Value()) == total
    await close_all(groups)


def delay(
    monkeypatch: pytest.MonkeyPatch, receiver: CounterGroup, sender: CounterGroup
) -> list[Callable[[], None]]:
    """Hold back all messages from one node to another. Return a live list of delivery functions."""
    receive, delayed = driver_of(receiver).on_message, list[Callable[[], None]]()

    def received(bond: Bond, message: BondEvent) -> None:
        if bond.remote == peer_of(sender):
            delayed.append(lambda: receive(bond, message))
        else:
            receive(bond, message)

    monkeypatch.setattr(driver_of(receiver), "on_message", received)
    return delayed


@pytest.mark.slow
async def test_command_that_a_closing_leader_never_read_is_applied_once(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    groups = await cluster(world)
    delay(monkeypatch, groups[0], groups[3])
    command = groups[3].execute(ONE)
    await until(lambda: not requests_of(groups[3])._queue.count)
    await groups[0].close()
    assert (await command).result == 1
    await close_all(groups)


@pytest.mark.slow
async def test_command_succeeds_when_commit_of_new_leader_overtakes_reply(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    groups = await cluster(world)
    observer, term = groups[3], groups[0].term
    late = delay(monkeypatch, observer, groups[0])
    command, index = observer.execute(ONE), groups[0].applied + 1
    await groups[0].when().committed().reaches(index)
    await groups[0].transfer_leadership()
    await until(lambda: observer.term > term and observer.commit_index > index)
    await until(lambda: view_of(observer) and view_of(observer).applicable_index > index)
    for deliver in late:
        deliver()
    assert (await command).result == 1
    await close_all(groups)


async def test_closing_the_node_while_a_handle_closes_completes_the_transfer(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    groups = await cluster(world)
    node, term = next(n for n in world.nodes if n.peer == groups[0].leader), groups[0].term
    with monkeypatch.context() as patch:
        delayed = [delay(patch, follower, groups[0]) for follower in groups[1:3]]
        closing = asyncio.gather(groups[0].close(), node.groups.close())
        await turns(50)
        assert not replica_of(groups[0]).has_ended, "no follower has taken over yet"
    for deliver in (*delayed[0], *delayed[1]):
        deliver()
    await closing
    assert groups[0].term > term
    await close_all(groups)


async def test_call_during_node_shutdown_is_rejected_at_once(world: World) -> None:
    node = await world.node()
    group = join(node)
    await group.when().online()
    before = group.execute(ONE)
    closing = asyncio.ensure_future(node.groups.close())
    await until(lambda: replica_of(group).closing)
    with pytest.raises(GroupTerminated):
        group.execute(ONE)
    assert (await before).result == 1
    await closing
    await group.close()


def drop(handles: list[CounterGroup]) -> None:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        handles.clear()


@pytest.mark.slow
@pytest.mark.parametrize("threaded", [False, True], ids=["on the loop", "in a thread"])
async def test_dropping_last_handle_of_leader_transfers_leadership(
    world: World, threaded: bool
) -> None:
    groups = await cluster(world)
    running, term, handles = replica_of(groups[0]), groups[0].term, [groups.pop(0)]
    command = handles[0].execute(ONE)
    if threaded:
        thread = threading.Thread(target=drop, args=(handles,))
        thread.start()
        thread.join()
    else:
        drop(handles)
    await running.wait_ended()
    assert running.state.term > term, "it saw its successor before it stopped"
    assert (await command).result == 1
    node = next(node for node in world.nodes if node.peer == running.node.peer)
    assert not node.entry().entry.groups
    assert not node.groups._active
    await close_all(groups)


async def test_group_can_be_joined_with_another_store_right_after_its_handle_was_dropped(
    world: World,
) -> None:
    node = await world.node()
    handles = [join(node)]
    await handles[0].when().online()
    drop(handles)
    async with join(node) as second:
        await second.when().online()


async def test_handles_of_one_running_group_are_equal(world: World) -> None:
    node, store = await world.node(), FakeStore()
    first, second, elsewhere = join(node, store), join(node, store), join(await world.node())
    assert first == second
    assert len({first, second, elsewhere}) == 2
    other: object = first.id
    assert first != other
    handles = [second]
    del second
    drop(handles)
    await first.when().online()  # One handle keeps it running.
    await close_all([first, elsewhere])
    later: Group[Any, Any, Any] = join(node, store)
    assert later != first
    await later.close()
