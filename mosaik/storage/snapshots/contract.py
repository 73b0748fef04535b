"""`SnapshotStore`: the protocol of a place that holds snapshots."""

import re
from collections.abc import AsyncGenerator, AsyncIterable
from typing import Final, Protocol, runtime_checkable

from mosaik.errors import SnapshotUnavailable

#: The maximum size in bytes of a block that a built-in store yields.
READ_SIZE: Final = 1 << 20

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,199}")


class ReadUnanswered(SnapshotUnavailable):
    """A read from a server has failed in a way that does not tell whether the object exists."""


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
        """True if an object survives a crash once `put` has returned. A server is assumed to sync it."""
        ...

    async def put(self, name: str, blocks: AsyncIterable[bytes]) -> None:
        """Store an object atomically, replacing any object of that name.

        If `blocks` raises, nothing is published and the error is passed on unchanged. If the call is
        cancelled or the process dies, the object is published either whole or not at all.
        """
        ...

    def get(self, name: str, offset: int = 0) -> AsyncGenerator[bytes]:
        """Yield the bytes of an object from `offset` on, in blocks of at most 16 MiB."""
        ...

    async def names(self, prefix: str) -> list[str]:
        """Return the names of the complete objects that start with `prefix`, in any order."""
        ...

    async def delete(self, name: str) -> None:
        """Delete an object. A missing object is not an error."""
        ...

    async def delete_partial(self, prefix: str) -> None:
        """Delete the partial data that interrupted calls of `put` have left for names with this `prefix`."""
        ...

    async def close(self) -> None:
        """Release the store's connections."""
        ...


def is_valid_name(name: str) -> bool:
    """Return True if an object may have this name. Such a name cannot lead out of a directory."""
    return _NAME.fullmatch(name) is not None


def require_valid_name(name: str, url: str) -> None:
    """Raise `SnapshotUnavailable` if no object of the store at `url` may have this name."""
    if not is_valid_name(name):
        raise SnapshotUnavailable(f"{name[:200]!r} is not a valid name for a snapshot", url=url)
