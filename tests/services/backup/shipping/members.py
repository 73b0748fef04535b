"""Members in memory that ship to one bucket, to which each has a link that can fail or hang."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable
from typing import Any, Final

import pytest

from mosaik import Group, GroupKey, SnapshotPolicy
from mosaik.errors import SnapshotUnavailable
from mosaik.machines import Counter
from mosaik.primitives.encryption import Keys
from mosaik.primitives.run import Entries
from mosaik.services.backup.bucket.bucket import Bucket
from mosaik.services.backup.bucket.coverage import Coverage, path_from
from mosaik.services.backup.bucket.names import BackupObject, parse_name
from mosaik.services.backup.service import shipper_of
from mosaik.storage.snapshots.memory import MemorySnapshotStore
from tests.support.fakes import KEY, FakeStore, World, fast
from tests.support.probes import replica_of, view_of
from tests.waiting import until

AnyGroup = Group[Any, Any, Any]
URL: Final = "s3://bucket/shop"
#: With this interval, members list every 0.6 s and merge every 36 s.
INTERVAL: Final = 0.05


class Link(MemorySnapshotStore):
    """One member's access to the shared objects."""

    def __init__(self, objects: dict[str, list[bytes]]) -> None:
        self._objects = objects
        self.is_down = self.is_read_only = False
        self.puts: list[str] = []
        #: While this is clear, a `put` of a name that ends with ``slow_kind`` waits.
        self.may_put = asyncio.Event()
        self.may_put.set()
        self.slow_kind = ""

    @property
    def url(self) -> str:
        return URL

    def _require_up(self) -> None:
        if self.is_down:
            raise SnapshotUnavailable("the bucket is down")

    async def put(self, name: str, blocks: AsyncIterable[bytes]) -> None:
        self._require_up()
        if self.is_read_only:
            raise SnapshotUnavailable("access is denied")
        self.puts.append(name)
        if name.endswith(self.slow_kind):
            await self.may_put.wait()
        await super().put(name, blocks)

    def get(self, name: str, offset: int = 0) -> AsyncGenerator[bytes, None]:
        self._require_up()
        return super().get(name, offset)

    async def names(self, prefix: str) -> list[str]:
        self._require_up()
        return await super().names(prefix)


class DurableMemory(MemorySnapshotStore):
    @property
    def durable(self) -> bool:
        return True


class Members:
    """The nodes of a test, and their bucket."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.world = World()
        self.objects: dict[str, list[bytes]] = {}
        self.links: dict[AnyGroup, Link] = {}
        self._patch = monkeypatch

    async def join(
        self,
        *,
        voters: int = 1,
        machine: Any = Counter,
        key: GroupKey = KEY,
        node: Any = None,
        store: FakeStore | None = None,
        snapshots: DurableMemory | None = None,
        is_down: bool = False,
        **backup: Any,
    ) -> AnyGroup:
        backup.setdefault("interval", INTERVAL)
        link = Link(self.objects)
        link.is_down = is_down

        def open_bucket(url: str) -> Bucket:
            return Bucket(link)

        self._patch.setattr("mosaik.services.backup.bucket.bucket.open_bucket", open_bucket)
        group: AnyGroup = (
            (node or await self.world.node())
            .groups.with_key(key)
            .with_consensus_config(fast(bootstrap_expect=voters))
            .with_snapshots(SnapshotPolicy(keep=1, store=snapshots or DurableMemory()))
            .with_backup(URL, **backup)
            .with_state_machine(machine())
            .with_log_storage(store or FakeStore())
            .join()
        )
        self.links[group] = link
        return group

    async def start(self, voters: int = 1, **options: Any) -> list[AnyGroup]:
        """Return the members of a group that has a first base, the leader first."""
        groups = [await self.join(voters=voters, **options) for _ in range(voters)]
        for group in groups:
            await group.when().online()
        await self.shipped(await add(groups[0]))
        return sorted(groups, key=lambda each: not each.is_leader)

    def set_down(self, *, is_down: bool) -> None:
        for link in self.links.values():
            link.is_down = is_down

    def stored(self) -> list[BackupObject]:
        return sorted(filter(None, map(parse_name, self.objects)))

    def coverage(self) -> Coverage:
        return Coverage(self.stored())

    async def shipped(self, index: int) -> None:
        await until(lambda: (end := self.coverage().end) and end.last >= index)

    async def read(self, keys: Keys = ()) -> list[int]:
        """Verify the objects from the oldest base on, and return the indices of their entries."""
        coverage = self.coverage()
        assert coverage.bases, "no base is left"
        path = path_from(coverage.bases[0], coverage.objects)
        contents = [each async for _, each in Bucket(Link(self.objects), keys).read_path(path)]
        return [
            entry.index for each in contents if isinstance(each, list | Entries) for entry in each
        ]


async def add(group: AnyGroup, count: int = 3) -> int:
    """Commit some commands, and return the last index."""
    return int((await group.execute_many([Counter.Increment(1)] * count)).end)


async def snapshot_all(groups: list[AnyGroup], index: int) -> None:
    for group in groups:
        await group.when().committed().reaches(index)
        await group.snapshot()


def pruned(group: AnyGroup) -> int:
    view = view_of(group)
    return view.pruned_index if view else 0


def problems(group: AnyGroup) -> set[str]:
    shipper = shipper_of(replica_of(group))
    assert shipper is not None
    return {*shipper.problems()}
