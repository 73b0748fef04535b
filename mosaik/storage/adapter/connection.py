"""`Connection`: what a built-in store has between ``open`` and ``close``, and how mosaik gets hold of it.

Theory of operation
-------------------
mosaik calls the ``open`` of whichever object the application gave it. That may be a built-in store, a
subclass, or a wrapper with any number of layers. mosaik does not look inside that object. It makes the call
within `opening`, and each built-in store that opens meanwhile reports its connection there.

The same block also passes something in the other direction. A database locks its files, so that a store can
be used without mosaik. But mosaik takes that lock first, before it calls any code of the application. So the
database that opens within the block relies on mosaik's lock instead of taking it again.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Generator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import Any, Final

import msgspec

from mosaik.storage.protocol import Batch, Storage

#: What a subclass is told if the base class does not get the batch that mosaik has passed to ``write``.
BATCH_RULE: Final = (
    "write() must pass the batch that it receives to super().write(). To change batches, override "
    "read() too"
)


class Connection(ABC):
    """The open database of a built-in store, or the table of a store in memory.

    Attributes:
        is_open: The constructor has succeeded, and `close` has not been called.
        is_serving: mosaik is using the store, so only mosaik may close it.
        expected_batch: The batch that mosaik is passing to the store's ``write``, or None between such calls.
        last_batch: The last batch that was committed.
        failure: What a commit has raised, unless that was `StorageFull`. All later commits raise it too.
        migration: While the files have the format of an earlier release, the function that migrates them.
            It takes the store's built-in class, and must be called before the store is used.
    """

    def __init__(self) -> None:
        self.is_open = False
        self.is_serving = False
        self.expected_batch: Batch[Any] | None = None
        self.last_batch: Batch[Any] | None = None
        self.failure: BaseException | None = None
        self.migration: Callable[[Callable[..., Storage[Any]]], None] | None = None

    @abstractmethod
    def close(self) -> None:
        """Release everything, and clear `is_open`. A second call has no effect."""


class Opening(msgspec.Struct):
    """What mosaik and the built-in stores tell each other while mosaik opens a store.

    Attributes:
        lock: The lock file that mosaik holds, and that a database therefore need not take.
        syncs: mosaik calls `Database.sync` itself in order to record a failure, so the database that
            relies on ``lock`` skips its initial sync.
        lock_user: The latest database that has relied on ``lock``.
        connections: The newest connection of each built-in store that has opened, by the store's ``id``.
    """

    lock: Path | None = None
    syncs: bool = False
    lock_user: Connection | None = None
    connections: dict[int, Connection] = {}


_current: Final = ContextVar[Opening | None]("opening", default=None)


@contextmanager
def opening(lock: Path | None, *, syncs: bool = False) -> Generator[Opening]:
    """Yield the `Opening` that every built-in store sees if it is opened in the ``with`` block."""
    token = _current.set(current := Opening(lock, syncs))
    try:
        yield current
    finally:
        _current.reset(token)


def current_opening() -> Opening:
    """Return the `Opening` of the enclosing block, or an unused one if a store is opened without mosaik."""
    return _current.get() or Opening()
