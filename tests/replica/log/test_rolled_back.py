"""A running node never goes back when its store does."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Iterable
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from mosaik.cli import main
from mosaik.errors import (
    ClusterLost,
    GroupTerminated,
    MosaikError,
    OutcomeUnknown,
    StorageLocked,
    UnexpectedStore,
)
from mosaik.groups import Consistency, SnapshotPolicy
from mosaik.machines import Counter
from mosaik.primitives.hard_state import HardState
from mosaik.replica import lifecycle
from mosaik.storage import Batch
from mosaik.storage.framework.store import EngineStore
from tests.groups.fakes import KEY, FakeNode, World, fast
from tests.groups.test_group import CounterGroup, close_all
from tests.waiting import leave_time, until

Image = dict[int, bytes]
_servers: dict[str, Image] = {}


class Server:
    """A store on a server that can fail over. The tools open it by its name."""

    durable = True

    def __init__(self, name: str) -> None:
        self.name = name
        self._lock = threading.Lock()
        _servers.setdefault(name, {})

    def open(self) -> None:
        """Do nothing: there is no connection."""

    close = open

    def state(self) -> bytes | None:
        return self.image().get(-1)

    def read(self, first: int, last: int) -> list[tuple[int, bytes]]:
        return [(index, data) for index, data in self.image().items() if first <= index <= last]

    def write(self, batch: Batch) -> None:
        with self._lock:
            old = self.image().items()
            kept = {i: data for i, data in old if not any(a <= i <= b for a, b in batch.delete)}
            _servers[self.name] = {**kept, **dict(batch.entries), -1: batch.state}

    def image(self) -> Image:
        return _servers[self.name]

    def fail_over(self, image: Image) -> None:
        with self._lock:
            _servers[self.name] = image


class Member:
    """A node with its store and its current handle."""

    def __init__(self, node: FakeNode, place: Path, size: int, *, has_data_dir: bool) -> None:
        self.node, self.server, self._size = node, Server(str(place)), size
        self.url = f"python://{place}?class={__name__}:Server"
        if has_data_dir:
            place.mkdir()
            node.data_dir = place
        self.join()

    def join(self) -> None:
        self.group: CounterGroup = (
            self.node.groups.with_key(KEY)
            .with_state_machine(Counter())
            .with_log_storage(self.server)
            .with_consensus_config(fast(bootstrap_expect=self._size))
            .with_snapshots(SnapshotPolicy(keep=2))
            .join()
        )

    @property
    def hard_state(self) -> HardState:
        opened = self.group._running.opened
        assert opened is not None
        return opened.storage.hard_state

    async def roll_back(self, image: Image) -> None:
        """Replace the store's contents, and wait until the node has reopened it or ended."""
        running, before = self.group._running, self.group._running.opened
        self.server.fail_over(image)
        await until(lambda: running.has_ended or running.opened not in (None, before))

    async def value(self) -> int:
        return await self.group.query(Counter.Value(), Consistency.WEAK)

    async def cause(self) -> BaseException | None:
        await asyncio.wait_for(self.group._running.wait_ended(), 20)
        with pytest.raises(GroupTerminated) as raised:
            await self.group.execute(Counter.Increment(1))
        return raised.value.__cause__


@pytest.fixture(autouse=True)
def notice_quickly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lifecycle, "_OWNERSHIP_CHECK_INTERVAL", 0.02)
    monkeypatch.setattr(lifecycle, "_MIN_BACKOFF", 0.005)


class Cluster:
    """The members of a test, whose handles are closed afterwards."""

    def __init__(self, world: World, directory: Path) -> None:
        self.hub, self._world, self._directory = world.hub, world, directory
        self.members: list[Member] = []

    async def form(self, size: int = 3, *, has_data_dir: bool = False) -> list[Member]:
        """Start a group whose counter is 1. Without a data directory, there is no watermark."""
        nodes = [await self._world.node() for _ in range(size)]
        self.members = [
            Member(node, self._directory / str(number), size, has_data_dir=has_data_dir)
            for number, node in enumerate(nodes)
        ]
        await count_to(1, self.members)
        return self.members

    async def roll_back(self, members: list[Member], to: list[Image]) -> None:
        """Roll stores back at one moment, and heal all partitions.

        The members are separated until each has noticed. A leader that noticed last would otherwise
        repair the others from the entries in its memory.
        """
        for each in members:
            self.hub.isolate(each.node.peer)
        await asyncio.gather(*map(Member.roll_back, members, to))
        self.hub.heal()


@pytest_asyncio.fixture
async def cluster(world: World, tmp_path: Path) -> AsyncIterator[Cluster]:
    made = Cluster(world, tmp_path)
    yield made
    await close_all([each.group for each in made.members])


async def count_to(value: int, members: list[Member]) -> None:
    """Raise the counter, and wait until these members have applied that."""
    async with asyncio.timeout(20):
        while True:
            try:
                await members[0].group.when().online()
                missing = value - await members[0].group.query(Counter.Value())
                assert missing >= 0
                index = await members[0].group.execute(Counter.Increment(missing))
                break
            except GroupTerminated:
                raise
            except MosaikError:  # The leader has changed.
                continue
    await until(lambda: all(each.group.committed >= index for each in members))


def images(members: Iterable[Member]) -> list[Image]:
    return [each.server.image() for each in members]


async def assert_lost(members: list[Member], reason: str = "no member has it") -> None:
    for each in members:
        cause = await each.cause()
        assert isinstance(cause, ClusterLost)
        assert reason in str(cause)


@pytest.mark.slow_variants
@pytest.mark.parametrize(("count", "is_emptied"), [(1, False), (2, False), (2, True)])
async def test_rolled_back_members_are_repaired_by_the_intact_one(
    cluster: Cluster, count: int, is_emptied: bool
) -> None:
    members = await cluster.form()
    members.sort(key=lambda each: not each.group.is_leader)
    old = [Image() for _ in members] if is_emptied else images(members)
    await count_to(5, members)
    stores = [each.hard_state.store for each in members]
    await cluster.roll_back(members[:count], old)
    assert [await each.value() for each in members] == [5, 5, 5]
    await count_to(6, members)
    assert [await each.value() for each in members] == [6, 6, 6]
    assert [each.hard_state.store for each in members] == stores


@pytest.mark.slow_variants
@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("is_emptied", [False, True])
async def test_group_ends_when_no_member_has_an_applied_entry(
    cluster: Cluster, size: int, is_emptied: bool
) -> None:
    members = await cluster.form(size)
    old = [Image() for _ in members] if is_emptied else images(members)
    await count_to(5, members)
    await cluster.roll_back(members, old)
    await assert_lost(members)


@pytest.mark.slow
async def test_rolled_back_majority_waits_for_an_unreachable_member(cluster: Cluster) -> None:
    away, *others = members = await cluster.form(has_data_dir=True)
    old = images(others)
    await count_to(5, members)
    cluster.hub.isolate(away.node.peer)
    await cluster.roll_back(others, old)
    cluster.hub.isolate(away.node.peer)
    await leave_time(0.5)
    assert [(each.group.leader, await each.value()) for each in others] == [(None, 5)] * 2
    cluster.hub.heal()
    await count_to(6, members)


@pytest.mark.slow
async def test_term_and_vote_survive_a_rollback(cluster: Cluster) -> None:
    members = await cluster.form()
    old, term = images(members), members[0].hard_state.term
    at = next(at for at, each in enumerate(members) if not each.group.is_leader)
    leader = next(each for each in members if each.group.is_leader)
    await leader.group.transfer_leadership(members[at].node.peer)
    await count_to(5, members)
    cluster.hub.isolate(members[at].node.peer)
    await until(lambda: members[at].group.leader is None)
    before = members[at].hard_state
    assert before.term > term
    for _ in range(2):
        await members[at].roll_back(old[at])
        assert members[at].hard_state == before
    cluster.hub.heal()
    await count_to(6, members)


@pytest.mark.slow
async def test_snapshot_survives_a_rollback_to_before_it(cluster: Cluster) -> None:
    [member] = members = await cluster.form(1, has_data_dir=True)
    old = member.server.image()
    await count_to(5, members)
    await member.group.snapshot()
    await member.roll_back(old)
    await count_to(6, members)
    await member.group.close()
    member.join()
    assert (await member.group.execute(Counter.Increment(1))).result == 7


@pytest.mark.slow
async def test_node_ends_when_its_store_brings_back_a_replaced_entry(cluster: Cluster) -> None:
    members = await cluster.form()
    deposed, *others = sorted(members, key=lambda each: not each.group.is_leader)
    before = deposed.server.image()
    cluster.hub.isolate(deposed.node.peer)
    with pytest.raises(OutcomeUnknown):
        await deposed.group.execute(Counter.Increment(100), timeout=0.2)
    await until(lambda: len(deposed.server.image()) > len(before))
    old = deposed.server.image()
    await count_to(5, others)
    cluster.hub.heal()
    await count_to(6, members)
    await deposed.roll_back(old)
    assert isinstance(await deposed.cause(), UnexpectedStore)
    await count_to(7, others)


@pytest.mark.slow
async def test_node_ends_when_restarted_voters_replace_an_applied_entry(cluster: Cluster) -> None:
    witness, *others = members = await cluster.form()
    old = images(members)
    await count_to(5, members)
    for each in members:
        cluster.hub.isolate(each.node.peer)
    await witness.roll_back(old[0])
    for each, image in zip(others, old[1:], strict=True):
        await each.group.close()
        each.server.fail_over(image)
        each.join()
    cluster.hub.heal()
    cluster.hub.isolate(witness.node.peer)
    for value in (2, 3):
        await count_to(value, others)
    stored = witness.server.image()
    cluster.hub.heal()
    await assert_lost([witness], "continues without it")
    assert witness.server.image().keys() == stored.keys()


@pytest.mark.slow_variants
@pytest.mark.parametrize("size", [1, 3])
async def test_group_continues_without_loss_after_the_newer_server_is_back(
    cluster: Cluster, size: int
) -> None:
    members = await cluster.form(size, has_data_dir=True)
    old = images(members)
    await count_to(5, members)
    new = images(members)
    await cluster.roll_back(members, old)
    await assert_lost(members)
    for each, image in zip(members, new, strict=True):
        await each.group.close()
        each.server.fail_over(image)
        each.join()
    await members[0].group.when().online()
    assert await members[0].group.query(Counter.Value()) == 5


def keep_marks_pending(store: EngineStore) -> None:
    """Stand in for `EngineStore.idle`, which flushes the watermark."""


@pytest.mark.parametrize("has_reopened", [False, True])
async def test_restart_on_the_rolled_back_store_is_refused(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, has_reopened: bool
) -> None:
    """The watermark lags. It must catch up at the failure, or else at the reopening."""
    if has_reopened:
        monkeypatch.setattr(EngineStore, "is_remote", False)
    else:
        monkeypatch.setattr(lifecycle, "_PERMANENT_ERRORS", (StorageLocked,))
    monkeypatch.setattr("mosaik.replica.log.repair_fetch.MAX_WAIT", 0.0)
    monkeypatch.setattr(EngineStore, "idle", keep_marks_pending)
    monkeypatch.setattr("mosaik.storage.framework.format.watermark.MAX_LAG", 1000.0)
    [member] = members = await cluster.form(1, has_data_dir=True)
    old = member.server.image()
    await count_to(5, members)
    member.server.fail_over(old)
    with pytest.raises(GroupTerminated):
        await member.group.execute(Counter.Increment(1))
    await member.group.close()
    member.join()
    with pytest.raises(GroupTerminated, match="were acknowledged"):
        await member.group.when().online()


@pytest.mark.slow_variants
@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_group_continues_after_the_forced_recovery_that_the_error_names(
    cluster: Cluster, tmp_path: Path, size: int, has_snapshot: bool
) -> None:
    members = await cluster.form(size, has_data_dir=True)
    old = images(members)
    if has_snapshot:
        await count_to(3, members)
        await asyncio.gather(*(each.group.snapshot() for each in members))
    await count_to(5, members)
    await cluster.roll_back(members, old)
    await assert_lost(members, "`mosaik recover plan --rolled-back`")
    plan = str(tmp_path / "plan.json")

    def run(*arguments: Any) -> None:
        assert main(["recover", *arguments]) == 0

    urls = [each.url for each in members]
    snapshots = [f"--snapshots=file://{each.node.data_dir}/snapshots" for each in members]
    await asyncio.to_thread(run, "plan", "--rolled-back", *urls, *snapshots, "-o", plan)
    for each, option in zip(members, snapshots, strict=True):
        await each.group.close()
        await asyncio.to_thread(run, "apply", plan, each.url, option, "--yes")
    for each in members:
        each.join()
    for each in members:
        await each.group.when().online()
        assert await each.group.query(Counter.Value()) == 5
