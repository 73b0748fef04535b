"""The interface of a system whose recovery is measured."""

from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Protocol

from bench.groups.system import System

__all__ = ["Recoverable"]


class Recoverable(System, Protocol):
    """Three members that hold some keys, and their backup.

    A member has recovered once it answers a read of the last key from its own state. The methods that
    start a member return only then.
    """

    async def fill(self, batches: Sequence[Mapping[str, bytes]]) -> Path:
        """Put the keys in this order, and return the directory of a backup that has them all."""
        ...

    async def kill(self, position: int) -> None:
        """Kill a follower."""
        ...

    async def replace(self, position: int) -> None:
        """Remove a killed member from the group and delete its data, so that it starts as a new member."""
        ...

    async def start_again(self, position: int) -> None:
        """Start a killed member, and put its process id in `pids`."""
        ...

    def restored(self, directory: Path) -> AbstractAsyncContextManager[int]:
        """Restore the backup as a cluster of one member, and yield its process id while it runs."""
        ...
