"""An opened log in a replica's hands, from the moment it is attached until it is detached.

What the log's thread still answers after that belongs to a life that is over, and is not heard.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Any, Final, Protocol

from mosaik.consensus import Persist
from mosaik.errors import StorageError, StorageFull
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import WriteBatch

__all__ = ["WRITE_STALL_TIMEOUT", "AsyncLog", "LogIO", "WriteOutcome"]

log = logging.getLogger("mosaik.groups")

WriteOutcome = StorageError | None

#: A write that found the disk full is tried again after these seconds, doubling up to the last.
_MIN_BACKOFF: Final = 0.1
_MAX_BACKOFF: Final = 5.0
#: A write that takes so many seconds hangs, as on a network's disk that is gone. The kernel calls that no
#: error: the others would go on with a leader whose log grows in memory, and whose own callers hear nothing.
WRITE_STALL_TIMEOUT: Final = 10.0


class AsyncLog(Protocol):
    """The opened log, worked by its own thread; answers come on the event loop."""

    def write(self, batch: WriteBatch[Any], done: Callable[[WriteOutcome], None]) -> None: ...

    def read(
        self,
        first: int,
        last: int,
        limit: int,
        done: Callable[[list[Entry[Any]] | StorageError], None],
    ) -> None: ...


class LogIO:
    """What one replica does with one opened log.

    Args:
        name: the group's, for messages.
        disk: the log.
        loop: where everything happens.
        persisted: is called with a write's number when it is durable.
        stuck: is called each time a write found no room, and while one hangs; see `write_error`.
        broken: is called when the log fails, with the error.
    """

    def __init__(
        self,
        name: str,
        async_log: AsyncLog,
        loop: asyncio.AbstractEventLoop,
        *,
        on_persisted: Callable[[int], None],
        on_blocked: Callable[[], None],
        on_error: Callable[[StorageError], None],
    ) -> None:
        self._name = name
        self._log = async_log
        self._loop = loop
        self._on_persisted = on_persisted
        self._on_blocked = on_blocked
        self._on_error = on_error
        self._detached = False
        self._stall_timer: asyncio.TimerHandle
        #: Why the store takes no writes at the moment; empty while it does.
        self.write_error = ""

    def detach(self) -> None:
        """Hears no answer from now on."""
        self._detached = True

    def write(self, write: Persist, pause: float = _MIN_BACKOFF) -> None:
        """Makes a step's batch durable; one that finds no room is tried again until there is some."""
        if self._detached:
            return

        # One for all: consensus has one write under way at a time.
        self._stall_timer = self._loop.call_later(WRITE_STALL_TIMEOUT, self._on_stall)

        def done(error: WriteOutcome) -> None:
            self._stall_timer.cancel()
            if self._detached:
                return
            if error is None:
                self._clear_blocked()
                self._on_persisted(write.sequence)
            elif isinstance(error, StorageFull):
                self._set_blocked(str(error))
                longer = min(2 * pause, _MAX_BACKOFF)
                self._loop.call_later(pause, self.write, write, longer)
            else:
                self._on_error(error)

        self._log.write(write.batch, done)

    def _on_stall(self) -> None:
        if not self._detached:
            self._set_blocked(f"a write has not returned for {WRITE_STALL_TIMEOUT:g} s")
            self._stall_timer = self._loop.call_later(WRITE_STALL_TIMEOUT, self._on_stall)

    def _set_blocked(self, reason: str) -> None:
        if not self.write_error:
            log.error("%s: %s; waiting until the store takes writes again", self._name, reason)
        self.write_error = f"this node's store cannot be written: {reason}"
        self._on_blocked()

    def _clear_blocked(self) -> None:
        if self.write_error:
            self.write_error = ""
            log.warning("%s: the store takes writes again", self._name)

    def read(
        self, first: int, last: int, limit: int, on_entries: Callable[[list[Entry[Any]]], None]
    ) -> None:
        """Reads a part of the log."""

        def done(result: list[Entry[Any]] | StorageError) -> None:
            if self._detached:
                return
            if isinstance(result, StorageError):
                self._on_error(result)
            else:
                on_entries(result)

        self._log.read(first, last, limit, done)
