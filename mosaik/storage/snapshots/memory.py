"""A snapshot store in memory."""

from collections.abc import AsyncGenerator, AsyncIterable
from pathlib import Path

from mosaik.errors import ConfigError, SnapshotUnavailable
from mosaik.storage.snapshots.contract import READ_SIZE, require_valid_name
from mosaik.storage.url import StorageURL


class MemorySnapshotStore:
    """A `SnapshotStore` whose contents last as long as the instance. It suits only in-memory logs."""

    def __init__(self) -> None:
        # Objects stay in blocks, because joining a large one would stall the event loop.
        self._objects: dict[str, list[bytes]] = {}

    @property
    def url(self) -> str:
        return "memory"

    @property
    def durable(self) -> bool:
        return False

    async def put(self, name: str, blocks: AsyncIterable[bytes]) -> None:
        require_valid_name(name, self.url)
        self._objects[name] = [bytes(block) async for block in blocks]

    async def get(self, name: str, offset: int = 0) -> AsyncGenerator[bytes]:
        require_valid_name(name, self.url)
        if name not in self._objects:
            raise SnapshotUnavailable(f"snapshot {name} does not exist", url=self.url)
        for block in self._objects[name]:
            for start in range(offset, len(block), READ_SIZE):
                yield block[start : start + READ_SIZE]
            offset = max(0, offset - len(block))

    async def names(self, prefix: str) -> list[str]:
        return [name for name in self._objects if name.startswith(prefix)]

    async def delete(self, name: str) -> None:
        require_valid_name(name, self.url)
        self._objects.pop(name, None)

    async def delete_partial(self, prefix: str) -> None:
        """Do nothing: an interrupted `put` leaves nothing."""

    async def close(self) -> None:
        """Do nothing."""


def open_memory_store(url: StorageURL, *, data_dir: Path | None) -> MemorySnapshotStore:
    """Return a new, empty store for the URL `memory`."""
    if url != StorageURL(scheme=url.scheme):
        raise ConfigError("the memory snapshot store has no path or options; write only 'memory'")
    return MemorySnapshotStore()
