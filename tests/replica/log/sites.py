"""A node on a simulated disk, whose entries a test can corrupt."""

import asyncio

from msgspec.structs import replace

from mosaik.storage import Capability, Description, Store
from mosaik.storage.framework.format.segments import HEAD_SIZE
from tests.storage.support import Disk, DiskEngine, open_disk
from tests.support.members import AnyGroup, Member


class Engine(DiskEngine):
    """An engine that claims durability. On a volatile store, a node would leave when it closes."""

    def describe(self) -> Description:
        return replace(super().describe(), capabilities=frozenset({Capability.KILL_SAFE}))


class DiskStore(Store):
    """One opening of a member's disk."""

    def __init__(self, member: Member, disk: Disk) -> None:
        super().__init__(open_disk(disk, member.directory / "log", engine=Engine, peer=member.peer))
        self.disk = disk

    def flip(self, index: int) -> None:
        """Flip a bit in the segment that holds an entry."""
        [log] = {log for log, first in self.disk.cache if first > 0}
        first = max(at for each, at in self.disk.cache if each == log and at <= index)
        blob = bytearray(self.disk.cache[log, first])
        blob[-1] ^= 1
        assert len(blob) > HEAD_SIZE
        self.disk.cache[log, first] = bytes(blob)


def join_on_disk(member: Member) -> AnyGroup:
    """Open the member's disk, which is empty the first time, and join with it."""
    earlier = member.settings.get("storage")
    disk = earlier.disk if isinstance(earlier, DiskStore) else Disk()
    return member.join(storage=DiskStore(member, disk))


async def stop_with_stores(*members: Member) -> None:
    await asyncio.gather(*(member.stop() for member in members))
    for member in members:
        member.storage.close()
