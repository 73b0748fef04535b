"""A graceful leader change fails no command and no query, whichever node submits it."""

import asyncio
import threading
import warnings
from collections.abc import Callable
from typing import Any

import pytest

from mosaik.errors import GroupTerminated
from mosaik.groups import Observer
from mosaik.machines import Counter
from mosaik.replica.bonds.bond import Bond, BondEvent
from tests.groups.counters import CounterGroup
from tests.support.fakes import FakeStore, fast
from tests.support.members import DISKLESS, Member, Members
from tests.support.probes import driver_of, replica_of, requests_of, view_of
from tests.waiting import turns, until

#: Long timeouts ensure that the planned election is the only one.
CONFIG = fast(bootstrap_expect=3, election_timeout=5.0, forward_timeout=10.0, query_timeout=10.0)
ONE = Counter.Increment(1)


@pytest.fixture
def members(members: Members) -> Members:
    members.defaults.update(DISKLESS)
    return members


async def form_with_observer(members: Members, *, durable: bool = True) -> list[Member]:
    """Return the leader, two followers and an observer."""
    voters = await members.form(3, storage=lambda: FakeStore(durable=durable), consensus=CONFIG)
    observer = await members.start(consensus=CONFIG.with_leadership(Observer()))
    await until(lambda: all(len(group.bonds()) == 3 for group in members.groups))
    return [*voters, observer]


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
async def test_leader_change_under_load_applies_every_command_once(
    members: Members, how: str
) -> None:
    by_role = await form_with_observer(members, durable=how != "close in memory")
    groups = [member.group for member in by_role]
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


def delay(
    monkeypatch: pytest.MonkeyPatch, receiver: Member, sender: Member
) -> list[Callable[[], None]]:
    """Hold back all messages from one node to another. Return a live list of delivery functions."""
    receive, delayed = driver_of(receiver.group).on_message, list[Callable[[], None]]()

    def received(bond: Bond, message: BondEvent) -> None:
        if bond.remote == sender.peer:
            delayed.append(lambda: receive(bond, message))
        else:
            receive(bond, message)

    monkeypatch.setattr(driver_of(receiver.group), "on_message", received)
    return delayed


@pytest.mark.slow
async def test_command_that_a_closing_leader_never_read_is_applied_once(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, *_, observer = await form_with_observer(members)
    delay(monkeypatch, leader, observer)
    command = observer.group.execute(ONE)
    await until(lambda: not requests_of(observer.group)._queue.count)
    await leader.group.close()
    assert (await command).result == 1


@pytest.mark.slow
async def test_command_succeeds_when_commit_of_new_leader_overtakes_reply(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, *_, last = await form_with_observer(members)
    observer, term = last.group, leader.group.term
    late = delay(monkeypatch, last, leader)
    command, index = observer.execute(ONE), leader.group.applied + 1
    await leader.group.when().committed().reaches(index)
    await leader.group.transfer_leadership()
    await until(lambda: observer.term > term and observer.commit_index > index)
    await until(lambda: (view := view_of(observer)) and view.applicable_index > index)
    for deliver in late:
        deliver()
    assert (await command).result == 1


async def test_closing_the_node_while_a_handle_closes_completes_the_transfer(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, *followers, _ = await form_with_observer(members)
    term = leader.group.term
    with monkeypatch.context() as patch:
        delayed = [delay(patch, follower, leader) for follower in followers]
        closing = asyncio.gather(leader.group.close(), leader.node.groups.close())
        await turns(50)
        assert not replica_of(leader.group).has_ended, "no follower has taken over yet"
    for deliver in (*delayed[0], *delayed[1]):
        deliver()
    await closing
    assert leader.group.term > term


async def test_call_during_node_shutdown_is_rejected_at_once(members: Members) -> None:
    member = await members.start()
    group = member.group
    before = group.execute(ONE)
    closing = asyncio.ensure_future(member.node.groups.close())
    await until(lambda: replica_of(group).closing)
    with pytest.raises(GroupTerminated):
        group.execute(ONE)
    assert (await before).result == 1
    await closing
    await group.close()


def drop(member: Member) -> None:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        del member.group


@pytest.mark.slow
@pytest.mark.parametrize("threaded", [False, True], ids=["on the loop", "in a thread"])
async def test_dropping_last_handle_of_leader_transfers_leadership(
    members: Members, threaded: bool
) -> None:
    leader, *_ = await form_with_observer(members)
    running, term = replica_of(leader.group), leader.group.term
    command = leader.group.execute(ONE)
    if threaded:
        thread = threading.Thread(target=drop, args=(leader,))
        thread.start()
        thread.join()
    else:
        drop(leader)
    await running.wait_ended()
    assert running.state.term > term, "it saw its successor before it stopped"
    assert (await command).result == 1
    assert not leader.node.entry().entry.groups
    assert not leader.node.groups._active


async def test_group_can_be_joined_with_another_store_right_after_its_handle_was_dropped(
    members: Members,
) -> None:
    member = await members.start()
    drop(member)
    await member.start(storage=FakeStore)


async def test_handles_of_one_running_group_are_equal(members: Members) -> None:
    member = await members.add()
    first, second, elsewhere = member.join(), member.join(), (await members.join()).group
    assert first == second
    assert len({first, second, elsewhere}) == 2
    other: object = first.id
    assert first != other
    del second
    drop(member)
    await first.when().online()  # One handle keeps it running.
    await asyncio.gather(first.close(), elsewhere.close())
    assert member.join() != first
