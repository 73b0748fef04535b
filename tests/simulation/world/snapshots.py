"""The snapshot files on a simulated disk, and the store through which a process accesses them."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable
from typing import Final

from mosaik.errors import SnapshotUnavailable, StorageFull
from tests.simulation.checks import Property
from tests.simulation.world.context import RunContext
from tests.simulation.world.disk import SimDisk

__all__ = ["SimSnapshotStore"]

#: The size of the blocks that are read, in bytes. A simulated snapshot has a few of them.
_BLOCK_SIZE: Final = 512


class SimSnapshotStore:
    """A `SnapshotStore` that behaves like a directory on a `SimDisk`.

    A file becomes visible when it is complete, and durable when the directory is next synced. Each
    step takes as long as a commit.
    """

    def __init__(self, context: RunContext, disk: SimDisk) -> None:
        self._context: Final = context
        self._disk: Final = disk

    @property
    def url(self) -> str:
        return f"{self._disk.url}/snapshots"

    @property
    def durable(self) -> bool:
        return not self._disk.volatile

    async def put(self, name: str, blocks: AsyncIterable[bytes]) -> None:
        disk = self._disk
        await self._access_disk()
        content = b"".join([block async for block in blocks])
        await self._access_disk()
        if disk.full:
            raise StorageFull("no space left", url=self.url)
        disk.snapshots.visible[name] = content
        await self._access_disk()
        if disk.sync_failure is not None:
            if disk.sync_failure():
                disk.snapshots.sync()
            raise SnapshotUnavailable("sync failed", url=self.url)
        disk.snapshots.sync()
        self._context.trace(f"{disk.name} stores {name}")

    async def get(self, name: str, offset: int = 0) -> AsyncGenerator[bytes]:
        await self._access_disk()
        content = self._disk.snapshots.visible.get(name)
        if content is None:
            raise SnapshotUnavailable(f"snapshot {name} does not exist", url=self.url)
        for start in range(offset, len(content), _BLOCK_SIZE):
            yield content[start : start + _BLOCK_SIZE]

    async def names(self, prefix: str) -> list[str]:
        await self._access_disk()
        return [name for name in self._disk.snapshots.visible if name.startswith(prefix)]

    async def delete(self, name: str) -> None:
        await self._access_disk()
        disk = self._disk
        recorded = disk.contents.snapshot if disk.contents is not None else None
        self._context.require(
            recorded is None or recorded.name != name,
            Property.DURABLE_SNAPSHOT,
            f"{disk.name} deletes {name}, which its log records",
        )
        disk.snapshots.visible.pop(name, None)
        self._context.trace(f"{disk.name} deletes {name}")

    async def delete_partial(self, prefix: str) -> None:
        """Do nothing. An interrupted `put` leaves no partial file."""

    async def close(self) -> None:
        """Do nothing."""

    async def _access_disk(self) -> None:
        """Wait in virtual time. A hung access returns within a second after the disk has recovered."""
        speed = self._disk.commit_seconds
        remaining = self._context.rng.uniform(*speed)
        while remaining > 1 and self._disk.commit_seconds == speed:
            await asyncio.sleep(1)
            remaining -= 1
        await asyncio.sleep(remaining if remaining <= 1 else 0)
