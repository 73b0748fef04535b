"""The driver's reads and writes on an open log, including the handling of a full or slow disk.

Theory of operation
-------------------
A node applies only what its own store holds, so a leader with a slow disk delays all its callers even
while the followers commit. A write is *slow* after `slow_write_timeout`. The node reports that, and the
driver hands leadership over if the followers are much faster. A write is *stalled* after
`WRITE_STALL_TIMEOUT`. The node then refuses commands.

A blocked event loop also delays a write: the store's thread may lack the interpreter lock, and its outcome
waits for the loop. So the timeout is counted in ticks of a timer, and a block of any length costs one tick.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from math import inf
from typing import Any, Final, Protocol

from mosaik._util.logging import Lines
from mosaik._util.pacing import Backoff
from mosaik.consensus import Consensus, Persist
from mosaik.errors import CorruptEntry, StorageError, StorageFull
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import WriteBatch
from mosaik.protocol.reports.activity import Activity
from mosaik.storage.stacks import running_calls

type WriteOutcome = StorageError | None

#: Seconds before a write to a full disk is retried. The delay doubles up to the maximum.
_MIN_BACKOFF: Final = 0.1
_MAX_BACKOFF: Final = 5.0
#: Seconds after which a write counts as stalled, as on a disconnected network disk. The kernel
#: reports no error for that. Without this limit, the leader would stay in office while its log
#: grows in memory and its own callers wait forever.
WRITE_STALL_TIMEOUT: Final = 10.0
#: Seconds that a healthy disk may take for a sync under load.
_MIN_SLOW_WRITE: Final = 0.5
#: Seconds for which a slow write is reported if no other write follows.
_SLOW_REPORT: Final = 60.0
#: The ticks into which `slow_write_timeout` is divided.
_TICKS: Final = 4
#: The bytes that the applier reads for each byte that is being written, and their limit.
_READ_AHEAD_FACTOR: Final = 4
_MAX_READ_AHEAD: Final = 4 * 1024 * 1024


def slow_write_timeout(election_timeout: float) -> float:
    """Return the seconds after which a write to the log counts as slow.

    A leader with slow writes may transfer its leadership. The timeout is short enough for that transfer to
    end before an election would have.
    """
    return min(max(election_timeout / 2, _MIN_SLOW_WRITE), WRITE_STALL_TIMEOUT)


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
    """Performs the writes and reads of one consensus core on one open log.

    Operations that complete after `detach` are ignored.

    Args:
        on_persisted: Called with a write's sequence number when the write is durable.
        on_refused: Called with a write's sequence number when it is time to retry after a full disk.
        free_space: Called when a write finds the disk full. It returns True if space is being freed.
            The write then counts as slow, and blocks the node only after `WRITE_STALL_TIMEOUT`.
        on_blocked: Called with `blocker` each time a write finds the disk full otherwise, and
            periodically while one is stalled.
        on_slow: Called with the age of a write in seconds, periodically while it is slow.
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
        on_slow: Callable[[float], None],
        election_timeout: Callable[[], float],
        on_error: Callable[[StorageError], None],
    ) -> None:
        self._activity = activity
        self._log = async_log
        self._loop = loop
        self._on_persisted = on_persisted
        self._on_refused = on_refused
        self._free_space = free_space
        self._on_blocked = on_blocked
        self._on_slow = on_slow
        self._election_timeout = election_timeout
        self._on_error = on_error
        self._detached = False
        #: The loop time at which the write in progress began; None if there is no write.
        self._started_at: float | None = None
        self._timer: asyncio.TimerHandle | None = None
        #: The loop time at which the latest slow write began, and until which it is reported.
        self._slow_write, self._slow_until = -inf, -inf
        #: The sequence number of the refused write, and the timer for its retry.
        self._retry: tuple[int, asyncio.TimerHandle] | None = None
        self._backoff = Backoff(_MIN_BACKOFF, _MAX_BACKOFF)
        self._full_since: float | None = None
        #: Why the store currently accepts no writes. Empty while it does.
        self.write_error = ""
        #: The same as the code of a `Problem`: ``disk_full`` or ``store_stalled``.
        self.blocker = ""

    @property
    def is_slow(self) -> bool:
        """True from a slow write until a fast one completes."""
        return self._loop.time() < self._slow_until

    def detach(self) -> None:
        self._detached = True
        if self._timer is not None:
            self._timer.cancel()

    def write(self, write: Persist) -> None:
        """Write a batch to the log durably. If the disk is full, have the consensus core retry later."""
        if self._detached:
            return
        # One timer serves all writes: setting and cancelling one for each would cost more.
        self._started_at = started_at = self._loop.time()
        if self._timer is None:
            self._watch(started_at, started_at)

        def done(error: WriteOutcome) -> None:
            self._started_at = None
            if self._detached:
                return
            if error is None:
                self._activity.sync_latency.observe(self._loop.time() - started_at)
                if started_at != self._slow_write:
                    self._slow_until = -inf
                if self._full_since is not None:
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
        """If a write has failed because the disk was full, have the consensus core retry it now."""
        if self._retry is not None and not self._detached:
            (sequence, timer), self._retry = self._retry, None
            timer.cancel()
            self._on_refused(sequence)

    def _watch(self, started_at: float, since: float, ticks: int = 0) -> None:
        due = since + slow_write_timeout(self._election_timeout()) / _TICKS
        self._timer = self._loop.call_at(due, self._on_timer, started_at, ticks + 1)

    def _on_timer(self, watched: float, ticks: int) -> None:
        self._timer, started_at, now = None, self._started_at, self._loop.time()
        if started_at is None:
            return
        if started_at != watched:
            self._watch(started_at, started_at)
            return
        self._watch(started_at, now, ticks)
        if ticks % _TICKS:
            return
        if not self.is_slow:
            message = f"a write to the store has taken more than {now - started_at:.1f} s"
            self._activity.record("store_slow", message, logging.WARNING)
        self._slow_write, self._slow_until = started_at, now + _SLOW_REPORT
        if now - started_at >= WRITE_STALL_TIMEOUT:
            reason = f"a write has not returned for {WRITE_STALL_TIMEOUT:g} s"
            self._set_blocked("store_stalled", reason)
        else:
            self._on_slow(now - started_at)

    def _set_blocked(self, blocker: str, reason: str) -> None:
        if not self.write_error:
            detail = f"{reason}; waiting until the store accepts writes again"
            if blocker == "store_stalled":
                detail += running_calls()
            self._activity.record(
                blocker, "writes are blocked", logging.ERROR, detail=Lines(detail)
            )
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
    """Supplies committed entries for applying: from the consensus core's memory, or else from the store.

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
        """Read entries from the store, and pass them to ``done``. It gets none if they are pruned.

        The read returns up to ``limit`` bytes, unless it must wait for a write. In that case it returns
        several times as much as is being written, because applying would otherwise fall further behind with
        each read.
        """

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
            ahead = min(_READ_AHEAD_FACTOR * self._core.unstable_bytes, _MAX_READ_AHEAD)
            self._log.read(first, last, max(limit, ahead), on_entries)
