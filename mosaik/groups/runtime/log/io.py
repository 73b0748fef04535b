"""The driver's reads and writes on an open log, including the handling of a full or stalled disk."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from mosaik._util.pacing import Backoff
from mosaik.consensus import Consensus, Persist
from mosaik.errors import CorruptEntry, StorageError, StorageFull
from mosaik.groups.runtime.activity import Activity
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import WriteBatch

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
        done: Callable[[Sequence[Entry[Any]] | StorageError], None],
    ) -> None: ...


class LogIO:
    """The I/O of one consensus core on one open log. Completions after `detach` are ignored.

    Args:
        on_persisted: Called with a write's sequence number when the write is durable.
        on_refused: Called with a write's sequence number when it is time to retry after a full disk.
        free_space: Called when a write finds the disk full. It returns True if space is being freed.
            The write then counts as slow, and blocks the node only after `WRITE_STALL_TIMEOUT`.
        on_blocked: Called with `blocker` each time a write finds the disk full otherwise, and
            periodically while one is stalled.
    """

    def __init__(
        self,
        activity: Activity,
        async_log: AsyncLog,
        loop: asyncio.AbstractEventLoop,
        *,
        on_persisted: Callable[[int], None],
        on_refused: Callable[[int], None],
        free_space: Callable[[], bool],
        on_blocked: Callable[[str], None],
        on_error: Callable[[StorageError], None],
    ) -> None:
        self._activity = activity
        self._log = async_log
        self._loop = loop
        self._on_persisted = on_persisted
        self._on_refused = on_refused
        self._free_space = free_space
        self._on_blocked = on_blocked
        self._on_error = on_error
        self._detached = False
        #: The loop time at which the write in progress counts as stalled; None if there is no write.
        self._stalls_at: float | None = None
        self._stall_timer: asyncio.TimerHandle | None = None
        #: The sequence number of the refused write, and the timer for its retry.
        self._retry: tuple[int, asyncio.TimerHandle] | None = None
        self._backoff = Backoff(_MIN_BACKOFF, _MAX_BACKOFF)
        self._full_since: float | None = None
        #: Why the store currently accepts no writes. Empty while it does.
        self.write_error = ""
        #: The same as the code of a `Problem`: ``disk_full`` or ``store_stalled``.
        self.blocker = ""

    def detach(self) -> None:
        self._detached = True
        if self._stall_timer is not None:
            self._stall_timer.cancel()

    def write(self, write: Persist) -> None:
        """Make a step's batch durable. If the disk is full, have the core retry after a pause."""
        if self._detached:
            return
        # One timer serves all writes: setting and cancelling one for each would cost more.
        self._stalls_at = self._loop.time() + WRITE_STALL_TIMEOUT
        if self._stall_timer is None:
            self._stall_timer = self._loop.call_at(
                self._stalls_at, self._on_stall_timer, self._stalls_at
            )
        started_at = time.monotonic()

        def done(error: WriteOutcome) -> None:
            self._stalls_at = None
            if self._detached:
                return
            if error is None:
                self._activity.sync_latency.observe(time.monotonic() - started_at)
                self._full_since = None
                self._backoff.reset()
                if self.write_error:
                    self._clear_blocked()
                self._on_persisted(write.sequence)
            elif isinstance(error, StorageFull):
                self._on_full(write, error)
            else:
                self._on_error(error)

        self._log.write(write.batch, done)

    def _on_full(self, write: Persist, error: StorageFull) -> None:
        now, batch = self._loop.time(), write.batch
        if self._full_since is None:
            self._full_since = now
        is_overdue = now - self._full_since >= WRITE_STALL_TIMEOUT
        self._retry = write.sequence, self._loop.call_later(self._backoff.next(), self.retry)
        # A store that refuses even a compaction cannot be helped by another one.
        may_help = bool(batch.entries) or batch.snapshot is None
        if not (may_help and self._free_space()) or is_overdue or self.write_error:
            self._set_blocked("disk_full", str(error))

    def retry(self) -> None:
        """End the pause after a refused write, if there is one."""
        if self._retry is not None and not self._detached:
            (sequence, timer), self._retry = self._retry, None
            timer.cancel()
            self._on_refused(sequence)

    def _on_stall_timer(self, set_for: float) -> None:
        self._stall_timer = None
        if self._stalls_at is None:
            return
        is_stalled = self._stalls_at <= set_for
        if is_stalled:
            self._stalls_at = self._loop.time() + WRITE_STALL_TIMEOUT
        self._stall_timer = self._loop.call_at(
            self._stalls_at, self._on_stall_timer, self._stalls_at
        )
        if is_stalled:
            self._on_stall()

    def _on_stall(self) -> None:
        self._set_blocked(
            "store_stalled", f"a write has not returned for {WRITE_STALL_TIMEOUT:g} s"
        )

    def _set_blocked(self, blocker: str, reason: str) -> None:
        if not self.write_error:
            detail = f"{reason}; waiting until the store accepts writes again"
            self._activity.record(blocker, "writes are blocked", logging.ERROR, detail=detail)
        self.blocker = blocker
        self.write_error = f"this node's store cannot be written: {reason}"
        self._on_blocked(blocker)

    def _clear_blocked(self) -> None:
        self.write_error = self.blocker = ""
        self._activity.record("store_writable", "the store accepts writes again", logging.WARNING)

    def read(
        self, first: int, last: int, limit: int, on_entries: Callable[[Sequence[Entry[Any]]], None]
    ) -> None:

        def done(result: Sequence[Entry[Any]] | StorageError) -> None:
            if self._detached:
                return
            if isinstance(result, StorageError):
                self._on_error(result)
            else:
                on_entries(result)

        self._log.read(first, last, limit, done)


class LogSource:
    """The applier's `EntrySource`: the memory of one core, or else its open log.

    ``on_error`` is called when the store lacks a committed entry that was not pruned.
    """

    def __init__(
        self, core: Consensus, log_io: LogIO, on_error: Callable[[StorageError], None]
    ) -> None:
        self._core = core
        self._log = log_io
        self._on_error = on_error
        #: The entries up to this index are pruned, or a write that prunes them has been started.
        self._pruning_index = core.view.pruned_index

    def on_write(self, batch: WriteBatch[Any]) -> None:
        if batch.reset_to is not None:
            self._pruning_index = batch.reset_to.index
        if batch.prune_to is not None:
            self._pruning_index = max(self._pruning_index, batch.prune_to)

    def entries(self, first: int, last: int) -> Sequence[Entry[Any]] | None:
        """Return entries from the core's memory, or None if some of them are not there."""
        return self._core.entries(first, last)

    def fetch(
        self, first: int, last: int, limit: int, done: Callable[[Sequence[Entry[Any]]], None]
    ) -> None:
        """Read up to ``limit`` bytes of entries from the store. ``done`` gets none if they are pruned."""

        def on_entries(entries: Sequence[Entry[Any]]) -> None:
            if entries and entries[0].index == first:
                done(entries)
            elif first <= self._pruning_index:
                done([])  # A snapshot replaces them.
            else:
                self._on_error(
                    CorruptEntry(first, "the entry is committed but missing from the store")
                )

        if first <= self._pruning_index:
            done([])
        else:
            self._log.read(first, last, limit, on_entries)
