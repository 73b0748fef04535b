"""A bucket in memory, to which each member has a link that can fail or hang."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, Callable
from typing import Any, Final, Unpack

from mosaik import SnapshotPolicy
from mosaik.errors import SnapshotUnavailable
from mosaik.groups.builder import KeyStage
from mosaik.machines import Counter
from mosaik.primitives.encryption import Keys
from mosaik.primitives.run import Entries
from mosaik.services.backup.service import shipper_of
from mosaik.storage.backup.bucket.bucket import Bucket
from mosaik.storage.backup.bucket.coverage import Coverage, path_from
from mosaik.storage.backup.bucket.end_marker import END_MARKER
from mosaik.storage.backup.bucket.names import BackupObject, parse_name
from mosaik.storage.snapshots.memory import MemorySnapshotStore
from tests.support.members import DISKLESS, AnyGroup, Members, Settings
from tests.support.probes import replica_of, view_of
from tests.waiting import until

URL: Final = "s3://bucket/shop"
#: With this interval, members list every 0.6 s and merge every 36 s.
INTERVAL: Final = 0.05


class Link(MemorySnapshotStore):
    """One member's access to the shared objects."""

    def __init__(self, objects: dict[str, list[bytes]]) -> None:
        self._objects = objects
        self.is_down = self.is_read_only = False
        #: The bases and runs that were uploaded.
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
        if name != END_MARKER:
            self.puts.append(name)
            if name.endswith(self.slow_kind):
                await self.may_put.wait()
        await super().put(name, blocks)

    def get(self, name: str, offset: int = 0) -> AsyncGenerator[bytes]:
        self._require_up()
        return super().get(name, offset)

    async def names(self, prefix: str) -> list[str]:
        self._require_up()
        return await super().names(prefix)


class DurableMemory(MemorySnapshotStore):
    @property
    def durable(self) -> bool:
        return True


def shipping(
    snapshots: DurableMemory | None = None, interval: float = INTERVAL, **backup: Any
) -> Callable[[KeyStage], KeyStage]:
    """Return the builder's steps for a backup. Unless ``snapshots`` is given, each start has none."""

    def steps(builder: KeyStage) -> KeyStage:
        policy = SnapshotPolicy(keep=1, store=snapshots or DurableMemory())
        return builder.with_snapshots(policy).with_backup(URL, interval=interval, **backup)

    return steps


SHIPPING: Final = DISKLESS | Settings(
    consensus={"election_timeout": 0.15, "forward_timeout": 1.0}, steps=shipping()
)


class Remote:
    """The objects at `URL`."""

    def __init__(self) -> None:
        self.objects: dict[str, list[bytes]] = {}
        self._links: list[Link] = []
        self._is_down = False

    def open(self, url: str) -> Bucket:
        self._links.append(link := Link(self.objects))
        link.is_down = self._is_down
        return Bucket(link)

    def set_down(self, *, is_down: bool) -> None:
        """Begin or end an outage for all members, including those that start later."""
        self._is_down = is_down
        for link in self._links:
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


async def ship_first_base(
    members: Members, remote: Remote, voters: int = 1, **settings: Unpack[Settings]
) -> list[AnyGroup]:
    """Form a group, and wait for the backup of some commands. Return the handles, the leader's first."""
    await members.form(voters, settings)
    await remote.shipped(await add(members[0].group))
    return sorted(members.groups, key=lambda each: not each.is_leader)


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


def link_of(group: AnyGroup) -> Link:
    shipper = shipper_of(replica_of(group))
    assert shipper is not None
    assert isinstance(shipper._bucket.store, Link)
    return shipper._bucket.store


def problems(group: AnyGroup) -> set[str]:
    shipper = shipper_of(replica_of(group))
    assert shipper is not None
    return {*shipper.problems()}
