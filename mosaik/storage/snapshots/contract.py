"""`SnapshotStore`: the protocol of a place that holds snapshots."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterable
from typing import Protocol, runtime_checkable

__all__ = ["SnapshotStore"]


@runtime_checkable
class SnapshotStore(Protocol):
    """A flat collection of named, immutable byte strings.

    mosaik adds compression and checksums. Names consist of letters, digits, `-`, `_` and `.`. The
    methods run on the event loop and must not block. They report failures as `SnapshotUnavailable`, or
    as `StorageFull` if there is no space.
    """

    @property
    def url(self) -> str:
        """The location of the store, without secrets."""
        ...

    @property
    def durable(self) -> bool:
        """True if an object survives a crash once `put` has returned."""
        ...

    async def put(self, name: str, blocks: AsyncIterable[bytes]) -> None:
        """Store an object atomically, replacing any object of that name.

        If `blocks` raises, the call is cancelled or the process dies, nothing is published.
        """
        ...

    def get(self, name: str, offset: int = 0) -> AsyncGenerator[bytes, None]:
        """Yield the bytes of an object from `offset` on, in blocks of bounded size."""
        ...

    async def names(self, prefix: str) -> list[str]:
        """Return the names of the complete objects that start with `prefix`, in any order."""
        ...

    async def delete(self, name: str) -> None:
        """Delete an object. A missing object is not an error."""
        ...

    async def delete_partial(self, prefix: str) -> None:
        """Delete what interrupted calls of `put` have left under `prefix`."""
        ...

    async def close(self) -> None:
        """Release the store's connections."""
        ...
