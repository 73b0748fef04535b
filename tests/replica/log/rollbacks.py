"""A group whose stores are on servers that can go back to an earlier state."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Iterable
from pathlib import Path

import pytest
import pytest_asyncio

from mosaik.errors import ClusterLost, GroupTerminated, MosaikError
from mosaik.groups import Consistency, SnapshotPolicy
from mosaik.machines import Counter
from mosaik.primitives.hard_state import HardState
from mosaik.replica import lifecycle
from mosaik.storage import Batch
from tests.groups.counters import CounterGroup, close_all
from tests.support.fakes import KEY, FakeNode, World, fast
from tests.support.probes import replica_of
from tests.waiting import until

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
        opened = replica_of(self.group).opened
        assert opened is not None
        return opened.storage.hard_state

    async def roll_back(self, image: Image) -> None:
        """Replace the store's contents, and wait until the node has reopened it or ended."""
        running, before = replica_of(self.group), replica_of(self.group).opened
        self.server.fail_over(image)
        await until(lambda: running.has_ended or running.opened not in (None, before))

    async def value(self) -> int:
        return await self.group.query(Counter.Value(), Consistency.WEAK)

    async def cause(self) -> BaseException | None:
        await asyncio.wait_for(replica_of(self.group).wait_ended(), 20)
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
