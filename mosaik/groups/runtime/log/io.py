"""The driver's reads and writes on an open log, including the handling of a full or stalled disk."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Any, Final, Protocol

from msgspec.structs import replace

from mosaik.consensus import Persist
from mosaik.errors import StorageError, StorageFull
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import WriteBatch

__all__ = ["WRITE_STALL_TIMEOUT", "AsyncLog", "LogIO", "WriteOutcome"]

log = logging.getLogger("mosaik.groups")

WriteOutcome = StorageError | None

#: Seconds before a write to a full disk is retried. The delay doubles up to the maximum.
_MIN_BACKOFF: Final = 0.1
_MAX_BACKOFF: Final = 5.0
#: Seconds after which a write counts as stalled, as on a disconnected network disk. The kernel
#: reports no error for that. Without this limit, the leader would stay in office while its log
#: grows in memory and its own callers wait forever.
WRITE_STALL_TIMEOUT: Final = 10.0


class AsyncLog(Protocol):
    """An open log whose operations run on the store's thread and call back on the event loop."""

    def write(self, batch: WriteBatch[Any], done: Callable[[WriteOutcome], None]) -> None: ...

    def read(
        self,
        first: int,
        last: int,
        limit: int,
        done: Callable[[list[Entry[Any]] | StorageError], None],
    ) -> None: ...


class LogIO:
    """The I/O of one consensus core on one open log. Completions after `detach` are ignored.

    Args:
        name: The group's name, for log messages.
        async_log: The open log.
        loop: The event loop.
        on_persisted: Called with a write's sequence number when the write is durable.
        on_blocked: Called each time a write finds the disk full, and periodically while one is
            stalled; see `write_error`.
        on_error: Called when the log fails.
        pending_prune: Returns a batch that makes room for a write; see `Consensus.pending_prune`.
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
        pending_prune: Callable[[], WriteBatch[Any] | None] = lambda: None,
    ) -> None:
        self._name = name
        self._log = async_log
        self._loop = loop
        self._on_persisted = on_persisted
        self._on_blocked = on_blocked
        self._on_error = on_error
        self._pending_prune = pending_prune
        self._detached = False
        self._stall_timer: asyncio.TimerHandle
        #: Why the store currently accepts no writes. Empty while it does.
        self.write_error = ""
        #: True while the write in progress does not fit into the store.
        self.is_full = False

    def detach(self) -> None:
        """Ignore all further completions and writes."""
        self._detached = True

    def write(self, write: Persist, pause: float = _MIN_BACKOFF) -> None:
        """Make a step's batch durable. If the disk is full, retry until there is space."""
        if self._detached:
            return

        # One timer is enough, because the core has at most one write in progress.
        self._stall_timer = self._loop.call_later(WRITE_STALL_TIMEOUT, self._on_stall)

        def done(error: WriteOutcome) -> None:
            self._stall_timer.cancel()
            if self._detached:
                return
            if error is None:
                self._clear_blocked()
                self._on_persisted(write.sequence)
            elif isinstance(error, StorageFull):
                self.is_full = True
                self._set_blocked(str(error))
                longer = min(2 * pause, _MAX_BACKOFF)
                self._loop.call_later(pause, self._prune_and_write, write, longer)
            else:
                self._on_error(error)

        self._log.write(write.batch, done)

    def _prune_and_write(self, write: Persist, pause: float) -> None:
        """Retry a write that did not fit. A prune would wait behind it forever, so it goes first."""
        prune = None if self._detached else self._pending_prune()
        if prune is None:
            self.write(write, pause)
            return

        def done(error: WriteOutcome) -> None:
            if error is None:
                rest = replace(write.batch, prune_to=None, snapshot=None)
                self.write(Persist(write.sequence, rest), pause)
            elif isinstance(error, StorageFull):
                self.write(write, pause)
            elif not self._detached:
                self._on_error(error)

        self._log.write(prune, done)

    def _on_stall(self) -> None:
        if not self._detached:
            self._set_blocked(f"a write has not returned for {WRITE_STALL_TIMEOUT:g} s")
            self._stall_timer = self._loop.call_later(WRITE_STALL_TIMEOUT, self._on_stall)

    def _set_blocked(self, reason: str) -> None:
        if not self.write_error:
            log.error("%s: %s; waiting until the store accepts writes again", self._name, reason)
        self.write_error = f"this node's store cannot be written: {reason}"
        self._on_blocked()

    def _clear_blocked(self) -> None:
        self.is_full = False
        if self.write_error:
            self.write_error = ""
            log.warning("%s: the store accepts writes again", self._name)

    def read(
        self, first: int, last: int, limit: int, on_entries: Callable[[list[Entry[Any]]], None]
    ) -> None:
        """Read the entries from ``first`` to ``last``, up to ``limit`` bytes."""

        def done(result: list[Entry[Any]] | StorageError) -> None:
            if self._detached:
                return
            if isinstance(result, StorageError):
                self._on_error(result)
            else:
                on_entries(result)

        self._log.read(first, last, limit, done)
