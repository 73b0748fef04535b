"""Collections on several nodes: roles, versions, isolation of reads, and exactly-once writes.

`members` runs only the nodes, because a collection joins its group by itself.
"""

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from operator import attrgetter, contains
from pathlib import Path
from typing import Any, assert_type

import pytest

from mosaik import Group, GroupKey, Network, SnapshotPolicy
from mosaik.collections import (
    Cell,
    Collection,
    Dict,
    DictReader,
    Once,
    OpenOptions,
    PriorityQueue,
    Set,
    Vec,
)
from mosaik.collections.replica.machine import CollectionMachine
from mosaik.collections.replica.table import Put, Table
from mosaik.errors import (
    CodecError,
    ConfigError,
    GroupTerminated,
    Offline,
    OutOfRange,
    QueryOffline,
    Rejected,
    StorageMismatch,
)
from mosaik.machines import ApplyContext
from mosaik.primitives.ids import Digest
from mosaik.primitives.position import Cursor
from mosaik.replica.apply import applier
from mosaik.tickets import Hs256, Jwt
from mosaik.transport import MemoryHub
from tests.support.fakes import KEY, fast
from tests.support.members import AnyGroup, Members, Settings
from tests.support.probes import replica_of
from tests.waiting import turns, until

ALONE: OpenOptions = {"key": KEY, "consensus": fast(bootstrap_expect=1, bootstrap_delay=0.01)}


@dataclass
class User:
    name: str
    roles: set[str]


@pytest.fixture
async def members(members: Members, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Members]:
    # Keep every handle until its node closes, because a dropped handle warns.
    handles: list[object] = []
    init = vars(Group)["__init__"]

    def keep(group: AnyGroup, running: Any) -> None:
        init(group, running)
        handles.append(group)

    monkeypatch.setattr(Group, "__init__", keep)
    members.defaults.update(Settings(network={}, memory_links=True, directory=None))
    yield members
    await members.stop()


@pytest.fixture
async def node(members: Members) -> Network:
    return (await members.add()).network


@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("wait", ["offline", "updated", "reaches", "value"])
async def test_pending_wait_does_not_keep_dropped_collection_running(wait: str) -> None:
    """It has its own node, because this module's `members` keeps every handle."""
    waits: dict[str, Callable[[Cell[int]], Awaitable[object]]] = {
        "offline": lambda cell: cell.when().offline(),
        "updated": lambda cell: cell.when().updated(),
        "reaches": lambda cell: cell.when().reaches(1 << 62),
        "value": lambda cell: cell.wait(),
    }
    async with Network("test", transport=MemoryHub().bind) as network:
        cell = Cell.writer(network, "cell", int, **ALONE)
        await cell.when().online()
        running, pending = replica_of(cell.group), asyncio.ensure_future(waits[wait](cell))
        del cell
        await until(running.task.done)
        (outcome,) = await asyncio.gather(pending, return_exceptions=True)
        assert wait == "offline" or "last handle was garbage collected" in str(outcome)


async def test_every_read_raises_until_the_state_is_loaded(node: Network) -> None:
    users, items = Dict.writer(node, "d", str, int, **ALONE), Vec.writer(node, "v", int, **ALONE)
    tags, cell = Set.writer(node, "s", int, **ALONE), Cell.writer(node, "c", int, **ALONE)
    once = Once.writer(node, "o", int, **ALONE)
    queue = PriorityQueue.writer(node, "q", int, str, int, capacity=3, **ALONE)
    handles = [users, items, tags, cell, once, queue]
    reads = [
        *(partial(read, it) for it in handles for read in (len, bool, attrgetter("version"))),
        *(partial(iter, it) for it in (users, users.values(), users.items(), items, tags, queue)),
        *(
            partial(contains, it, key)
            for it, key in [(users, "a"), (items, 1), (tags, 1), (queue, "a")]
        ),
        *(partial(it.get, key) for it, key in [(users, "a"), (items, 0), (queue, "a")]),
        *(partial(reversed, it) for it in (items, queue)),
        *(cell.get, once.get, queue.get_min, queue.get_max, partial(items.count, 1)),
    ]
    for read in reads:
        with pytest.raises(QueryOffline, match=r"has not loaded its state.*online\(\)"):
            read()
    assert (repr(users), queue.capacity) == ("<Dict 'd' not loaded>", 3)
    await asyncio.gather(*(it.when().online() for it in handles))
    for read in reads:
        read()


@pytest.mark.slow
async def test_waits_see_no_state_in_the_middle_of_a_replay(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.add(directory=tmp_path)
    async with Cell.writer(member.network, "c", int, storage="sqlite", **ALONE) as cell:
        for value in range(20):
            await cell.set(value)
    monkeypatch.setattr(applier, "SLICE", 0)  # One command in each iteration of the loop.
    async with Cell.writer(member.network, "c", int, storage="sqlite", **ALONE) as cell:
        updated = cell.when().updated()
        value, version = await asyncio.gather(cell.wait(), updated)
        assert (value, version) == (19, cell.version)


async def test_reader_is_an_observer_that_follows_the_writer(
    members: Members, node: Network
) -> None:
    users = Dict.writer(node, "users", str, User, **ALONE)
    view = Dict.reader((await members.add()).network, "users", str, User, **ALONE)
    assert_type(view, DictReader[str, User])
    assert_type(await users.insert("ann", User("Ann", {"admin"})), User | None)
    assert await view.when().reaches(users.version) == users.version
    assert view == {"ann": User("Ann", {"admin"})}
    assert view.group.config.consensus.parameters(b"", volatile=True).observer
    assert not hasattr(view, "insert")


async def test_sync_waits_for_a_write_that_the_replica_lacks(
    members: Members, node: Network
) -> None:
    other = (await members.add()).network
    cell, view = Cell.writer(node, "c", int, **ALONE), Cell.reader(other, "c", int, **ALONE)
    await view.when().online()
    members.world.hub.isolate(other.peer)
    await cell.set(1)
    assert view.get() is None
    members.world.hub.heal()
    assert await view.sync() == cell.version
    assert view.get() == 1


async def test_late_reader_restores_a_snapshot_and_wakes_waiters(
    members: Members, node: Network
) -> None:
    options: OpenOptions = {**ALONE, "snapshots": SnapshotPolicy(keep=1)}
    once = Once.writer(node, "seed", str, **options)
    assert [await once.set("first"), await once.set("second")] == [True, False]
    await once.group.snapshot()
    view = Once.reader((await members.add()).network, "seed", str, **options)
    assert await view.wait() == "first"
    assert view.version == once.version


@pytest.mark.slow
async def test_lagging_reader_goes_from_its_old_state_straight_to_the_snapshot(
    members: Members, node: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    options: OpenOptions = {**ALONE, "snapshots": SnapshotPolicy(keep=1)}
    other, load, seen = (await members.add()).network, Table.load, set[int]()
    numbers, view = Set.writer(node, "s", int, **options), Set.reader(other, "s", int, **options)
    await numbers.insert(-1)
    await view.when().reaches(numbers.version)

    def load_and_read(table: Table, rows: list[Any]) -> None:
        load(table, rows)
        seen.add(len(view))

    monkeypatch.setattr(Table, "load", load_and_read)
    members.world.hub.isolate(other.peer)
    await until(lambda: not numbers.group.bonds())
    await numbers.extend(range(3000))
    await numbers.group.snapshot()
    members.world.hub.heal()
    await view.when().updated()
    assert (seen, list(view)) == ({1}, list(numbers))


async def test_updated_ignores_writes_that_change_nothing(node: Network) -> None:
    jobs = Vec.writer(node, "jobs", str, **ALONE)
    updated = asyncio.ensure_future(jobs.when().updated())
    with pytest.raises(OutOfRange, match="'jobs' had no value to pop"):
        await jobs.pop_front()
    await jobs.sync()
    assert not updated.done()
    await jobs.push_back("a")
    assert await updated == jobs.version


async def test_second_handle_shares_the_replica_and_outlives_the_first(node: Network) -> None:
    first = Set.writer(node, "tags", str, **ALONE)
    await first.insert("a")
    second, view = Set.writer(node, "tags", str, **ALONE), Set.reader(node, "tags", str, **ALONE)
    await first.close()
    await second.insert("b")
    assert list(second) == list(view) == ["a", "b"]
    with pytest.raises(GroupTerminated):
        await first.insert("c")


async def test_writer_after_a_reader_on_one_node_is_refused(node: Network) -> None:
    async with Set.reader(node, "tags", str, **ALONE):
        with pytest.raises(ConfigError, match="observer"):
            Set.writer(node, "tags", str, **ALONE)


@pytest.mark.slow
async def test_name_key_kind_types_capacity_and_tickets_select_the_group(node: Network) -> None:
    other_key: OpenOptions = {**ALONE, "key": GroupKey.generate()}
    tickets: OpenOptions = {**ALONE, "tickets": [Jwt.with_key(Hs256(b"k" * 32))]}
    handles: list[Collection[Any]] = [
        Cell.writer(node, "a", int, **ALONE),
        Cell.writer(node, "b", int, **ALONE),
        Cell.writer(node, "a", str, **ALONE),
        Cell.writer(node, "a", int, **other_key),
        Cell.writer(node, "a", int, **tickets),
        Once.writer(node, "a", int, **ALONE),
        PriorityQueue.writer(node, "a", int, str, str, **ALONE),
        PriorityQueue.writer(node, "a", int, str, str, capacity=1, **ALONE),
    ]
    assert len({handle.group.id for handle in handles}) == len(handles)


async def test_store_holds_many_collections_and_refuses_changed_types(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mosaik.replica.bonds.bootstrap_guard.JOIN_TIMEOUT", 0.1)
    node = (await members.add(directory=tmp_path)).network
    options: OpenOptions = {**ALONE, "storage": "sqlite"}
    async with Cell.writer(node, "a", str, **options) as first:
        assert await first.set("a") is None
        async with Cell.writer(node, "b", str, **options) as second:
            assert await second.set("b") is None
    async with Cell.writer(node, "a", int, **options) as changed:
        with pytest.raises(GroupTerminated) as raised:
            await changed.when().online()
    assert isinstance(raised.value.__cause__, StorageMismatch)


async def test_caller_cannot_modify_a_value_inside_the_replica(node: Network) -> None:
    users, ann = Dict.writer(node, "users", str, User, **ALONE), User("Ann", set())
    await users.insert("ann", ann)
    for each in (ann, users["ann"], *users.values()):
        each.roles.add("admin")
    assert users["ann"] == User("Ann", set())


async def test_equal_values_match_whatever_their_order_or_number_type(node: Network) -> None:
    cell = Cell.writer(node, "weights", dict[str, float], **ALONE)
    await cell.set({"a": 1.0, "b": 2.0})
    assert await cell.compare_exchange({"b": 2, "a": 1}, None)


async def test_iterators_keep_their_state_while_writes_are_applied(node: Network) -> None:
    table, vec = Dict.writer(node, "m", int, int, **ALONE), Vec.writer(node, "v", int, **ALONE)
    numbers = Set.writer(node, "s", int, **ALONE)
    queue = PriorityQueue.writer(node, "q", int, int, int, **ALONE)
    await table.extend({1: 2, 3: 4})
    await asyncio.gather(vec.extend([1, 2]), numbers.extend([1, 2]), queue.insert(1, 2, 3))

    def iterators() -> list[Iterator[Any]]:
        views: list[Any] = [table, table.values(), table.items(), vec, numbers, queue]
        return [*map(iter, views), reversed(vec), reversed(queue)]

    expected, started = [list(each) for each in iterators()], iterators()
    await asyncio.gather(table.clear(), vec.clear(), numbers.clear(), queue.clear())
    assert [list(each) for each in started] == expected


async def test_wrong_argument_is_refused_and_is_absent_in_lookups(node: Network) -> None:
    queue = PriorityQueue.writer(node, "q", tuple[float, datetime], str, int, **ALONE)
    now, wrong = datetime.now(UTC), list[Any]([1.5])[0]
    for priority in (float("nan"), now), (1.0, now.replace(tzinfo=None)):
        with pytest.raises(Rejected):
            await queue.insert(priority, "a", 1)
    with pytest.raises(CodecError):
        await queue.insert((1.0, now), "a", wrong)
    assert await queue.insert((1.0, now), "a", 1)
    assert wrong not in queue
    assert list(queue) == [((1.0, now), "a", 1)]


@pytest.mark.parametrize(
    ("arguments", "options", "message"),
    [
        (("", int, str, str), {}, "non-empty string"),
        (("q", int | None, str, str), {}, "cannot be a priority"),
        (("q", int, list[int], str), {}, "not hashable"),
        (("q", int, str, Network), {}, "cannot hold"),
        (("q", int, str, str), {"capacity": 0}, "positive integer"),
        (("q", int, str, str), {"key": "secret"}, "GroupKey"),
        (("q", int, str, str), {"storge": "lmdb"}, "did you mean storage"),
    ],
)
async def test_invalid_type_or_option_raises_config_error(
    node: Network, arguments: Any, options: Any, message: str
) -> None:
    with pytest.raises(ConfigError, match=message):
        PriorityQueue.writer(node, *arguments, **(ALONE | options))


@pytest.mark.slow
async def test_pushes_through_a_leader_crash_are_each_applied_once(members: Members) -> None:
    options: OpenOptions = {"key": KEY, "consensus": fast(bootstrap_expect=3, forward_timeout=0.2)}
    vecs = [Vec.writer((await members.add()).network, "v", int, **options) for _ in range(3)]
    leader = await vecs[0].group.when().leader_elected()
    vec = next(v for v, node in zip(vecs, members, strict=True) if node.peer != leader)
    await vec.push_back(0)
    members.world.hub.isolate(leader)  # The follower forwards the pushes and never gets a reply.
    pushes = asyncio.gather(*map(vec.push_back, range(1, 50)))
    await turns(5)
    members.world.hub.crash(leader)
    assert [vec[index] for index in await pushes] == list(range(1, 50))
    assert len(vec) == 50


async def test_write_without_a_leader_raises_offline_at_the_timeout(node: Network) -> None:
    consensus = fast(bootstrap_expect=2, forward_timeout=0.05)
    cell = Cell.writer(node, "c", int, key=KEY, consensus=consensus, timeout=0.02)
    with pytest.raises(Offline, match="not applied"):
        await cell.set(1)


def filled(count: int, value: bytes) -> CollectionMachine[Table]:
    machine = CollectionMachine(Digest("test"), Table)
    for index in range(1, count + 1):
        machine.apply(Put(b"%d" % index, value), ApplyContext(Cursor(1, index), 0, b""))
    return machine


async def test_restored_contents_become_visible_only_between_callbacks() -> None:
    machine, source = filled(3, b"old"), filled(5000, b"new")
    before = machine.visible.items.copy()
    thread = threading.Thread(target=machine.restore, args=[source.snapshot()])
    thread.start()
    thread.join()
    assert (machine.visible.items.copy(), machine.visible.version) == (before, 3)
    await asyncio.sleep(0)
    assert (machine.visible.items, machine.visible.version) == (source.visible.items, 5000)


async def test_snapshot_keeps_the_state_of_its_first_chunk_and_detects_a_missing_one() -> None:
    source, machine = filled(5000, b"old"), filled(0, b"")
    chunks = source.snapshot()
    first = next(chunks)
    source.apply(Put(b"1", b"new"), ApplyContext(Cursor(1, 5001), 0, b""))
    rest = list(chunks)
    with pytest.raises(CodecError, match="lacks 1000 items"):
        machine.restore([first, *rest[:-1]])
    machine.restore([first, *rest])
    await asyncio.sleep(0)
    assert set(machine.visible.items.values()) == {b"old"}


async def test_missing_bound_does_not_empty_a_priority_queue() -> None:
    async with Network("test", transport=MemoryHub().bind) as network:
        queue = PriorityQueue.writer(network, "q", int, str, int, **ALONE)
        await queue.extend((at, str(at), at) for at in range(4))
        for bounds in ({"high": None}, {"low": None}, {"low": None, "high": None}):
            with pytest.raises(Rejected, match=r"use clear\(\)"):
                await queue.remove_range(**bounds)
        assert await queue.remove_range(None, 1) == await queue.remove_range(3) == 1
        assert await queue.remove_range() == 2

        texts = PriorityQueue.writer(network, "texts", str, str, int, **ALONE)
        await texts.extend((at, at, 0) for at in "ab")
        with pytest.raises(Rejected, match=r"use clear\(\)"):
            await texts.remove_range("")
        assert await texts.remove_range("", "b") == 1
