"""The writer thread: everything that blocks, off the event loop.

Theory of operation
-------------------
One thread serves one store, whichever groups use it. What arrives while it commits waits, and is then
taken together: as many batches as fit `MAX_TRANSACTION` become one transaction with one sync. Group
commit needs no timer; a slow disk makes larger transactions by being slow.

The order in which things were submitted is kept, reads and other jobs included, and a log has at most
one batch in a transaction. A transaction that was refused before it began (a batch that does not fit, a
full disk) is repeated batch by batch, so that it fails for those that are to blame. A poisoned store
fails everything from then on, and so does one out of which an exception came that is none of ours: it says
nothing of what is on the disk, whether or not the store poisons itself.

Completions go back to the loop they came from, all of a transaction in one wake-up, and are called there.
When nothing has been submitted for `IDLE` seconds the store may do what may be late (`idle`). Whoever reads
without a pause gives it that time every `MAX_LAG` seconds, between two reads; commits see to it themselves.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Callable
from queue import Empty, SimpleQueue
from threading import Lock, Thread
from typing import Any, Final, NamedTuple, Self, TypeVar

from mosaik.errors import (
    CorruptEntry,
    InvalidBatch,
    MosaikError,
    StorageClosed,
    StorageError,
    StorageFull,
    StoragePoisoned,
    StorageUnavailable,
)
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage.contract import GroupLog, Store
from mosaik.storage.store.fork_safety import ForkSafeLock
from mosaik.storage.store.format.watermark import MAX_LAG
from mosaik.storage.store.pool import SharedStore

__all__ = ["IDLE", "MAX_TRANSACTION", "Job", "Stop", "Worker", "Write", "Writer"]

T = TypeVar("T")
_logger = logging.getLogger(__name__)

#: Sealed bytes of one transaction, unless a single batch is larger.
MAX_TRANSACTION: Final = 1 << 20
#: Seconds without work after which `Store.idle` is called.
IDLE: Final = 0.1

#: These say that nothing of the transaction was written. A log may have been retired by another group.
_REFUSALS: Final = (InvalidBatch, StorageFull, StorageUnavailable, StorageClosed, CorruptEntry)


class Write(NamedTuple):
    """A batch to commit."""

    log: GroupLog[Any]
    batch: WriteBatch[Any]
    loop: asyncio.AbstractEventLoop
    done: Callable[[Any], None]


class Job(NamedTuple):
    """Something else to do."""

    work: Callable[[], Any]
    loop: asyncio.AbstractEventLoop
    done: Callable[[Any], None]


class Stop(NamedTuple):
    """Nothing comes after this."""


Item = Write | Job | Stop


class Worker:
    """The thread of one store. A simulation puts a worker without a thread in its place.

    Attributes:
        environment: the store.
        users: how many writers stand on it.
        queue: what is to be done.
        left: what was taken from the queue and did not fit the transaction; it comes first.
        broken: the first exception out of the store's writing that was the backend's own.
    """

    def __init__(self, store: Store) -> None:
        self.store: Final = store
        self.users = 0
        self.queue: Final[SimpleQueue[Item]] = SimpleQueue()
        self.left: Item | None = None
        self.broken: Exception | None = None
        self._idled = time.monotonic()

    def start(self) -> None:
        """Begins to work."""
        # A daemon: a process that forgot to close its stores can still end. What was not acknowledged
        # then is lost, as in any crash.
        name = f"mosaik-writer {self.store.key}"
        Thread(target=self._run, name=name, daemon=True).start()

    def submit(self, item: Item) -> None:
        """Has something done after all that was submitted before."""
        self.queue.put(item)

    def _run(self) -> None:
        while not isinstance(item := self._next(), Stop):
            if isinstance(item, Job):
                if time.monotonic() - self._idled >= MAX_LAG:
                    self.idle()
                self.work(item)
            else:
                self.commit(self.gather(item))

    def _next(self) -> Item:
        item, self.left = self.left, None
        if item is not None:
            return item
        try:
            return self.queue.get(timeout=IDLE)
        except Empty:
            self.idle()
            return self.queue.get()

    def idle(self) -> None:
        """Lets the store do what may be late."""
        self._idled = time.monotonic()
        if not self._is_poisoned:
            error = _outcome(self.store.idle)
            if isinstance(error, MosaikError):
                _logger.warning("%s: %s", self.store.key, error)
            elif error is not None:
                self._break(error)

    def work(self, job: Job) -> None:
        """Does a job and hands its outcome over."""
        _deliver([(job, _outcome(job.work))])

    def gather(self, first: Write) -> list[Write]:
        """What waits behind the first write and can go with it."""
        writes, logs, size = [first], {id(first.log)}, _size(first)
        while size < MAX_TRANSACTION:
            try:
                item = self.queue.get_nowait()
            except Empty:
                break
            if isinstance(item, Write) and id(item.log) not in logs:
                size += _size(item)
                if size <= MAX_TRANSACTION:
                    writes.append(item)
                    logs.add(id(item.log))
                    continue
            self.left = item
            break
        return writes

    def commit(self, writes: list[Write]) -> None:
        """Commits writes in one transaction and hands their outcomes over."""
        error = self._try(writes)
        if len(writes) > 1 and isinstance(error, _REFUSALS) and not self._is_poisoned:
            # Each for itself, so that it fails who is to blame.
            _deliver([(write, self._try([write])) for write in writes])
        else:
            _deliver([(write, error) for write in writes])

    def _try(self, writes: list[Write]) -> StorageError | None:
        batches = [(write.log, write.batch) for write in writes]
        if self.broken is None:
            error = _outcome(lambda: self.store.commit(batches))
            if error is None or isinstance(error, StorageError):
                return error
            self._break(error)
        poisoned = StoragePoisoned(
            f"the storage backend failed, so what the disk holds is unknown; open the store again to see: "
            f"{self.broken!r}"
        )
        poisoned.__cause__ = self.broken
        return poisoned

    @property
    def _is_poisoned(self) -> bool:
        return self.store.poisoned is not None or self.broken is not None

    def _break(self, error: Exception) -> None:
        """Nobody knows what is on the disk any more."""
        self.broken = error
        _logger.error("%s failed with an exception of its own: %r", self.store.key, error)


def _size(write: Write) -> int:
    return sum([len(entry.sealed) for entry in write.batch.entries])


def _outcome(work: Callable[[], T]) -> T | Exception:
    try:
        return work()
    except Exception as error:  # noqa: BLE001  # it is handed to whoever asked
        return error
    except BaseException as error:  # noqa: BLE001
        # A driver written in Rust panics with one of these, and the thread has others to answer. Nobody who
        # asked expects it, though.
        panic = RuntimeError(f"the storage backend panicked: {error!r}")
        panic.__cause__ = error
        return panic


def _deliver(completions: list[tuple[Write | Job, Any]]) -> None:
    """Hands outcomes to the loops that they are for, in one wake-up each."""
    by_loop: dict[asyncio.AbstractEventLoop, list[tuple[Callable[[Any], None], Any]]] = {}
    for item, outcome in completions:
        by_loop.setdefault(item.loop, []).append((item.done, outcome))
    for loop, calls in by_loop.items():
        try:
            loop.call_soon_threadsafe(_call, loop, calls)
        except RuntimeError:
            _logger.debug("%d outcomes came after their event loop had closed", len(calls))


def _call(loop: asyncio.AbstractEventLoop, calls: list[tuple[Callable[[Any], None], Any]]) -> None:
    for done, outcome in calls:
        try:
            done(outcome)
        except Exception as error:  # noqa: BLE001  # one callback's fault is not the next one's
            message = f"a storage completion raised: {done!r}"
            loop.call_exception_handler({"message": message, "exception": error})


workers: Final[dict[int, Worker]] = {}
_lock: Final = ForkSafeLock()
# A forked child has none of these threads, and may have other stores under the same ids.
os.register_at_fork(after_in_child=workers.clear)


class _Opening:
    """An opening that nobody may wait for any more.

    A thread cannot be cancelled, so the store opens all the same. It is closed off the loop's own threads,
    which may have ended by then: a store that stays open keeps every other process out.
    """

    def __init__(self, opener: Callable[[], Store]) -> None:
        self._opener = opener
        self._lock = Lock()
        self._opened: Store | None = None
        self._given_up = False

    def open(self) -> Store:
        store = self._opener()
        with self._lock:
            self._opened = store
            if not self._given_up:
                return store
        store.close()
        raise StorageClosed("nobody waits for this store any more")

    def give_up(self) -> None:
        """Closes the store, or has it closed as soon as it is open."""
        with self._lock:
            self._given_up = True
            if self._opened is not None:
                Thread(target=self._opened.close, name="mosaik-close").start()


class Writer:
    """One user's way to the thread of a store; all users of a store share the thread.

    Used on an event loop. Callbacks are called on the loop that submitted.

    Args:
        environment: the store.
        owned: `close` closes it.
    """

    def __init__(self, store: Store, *, owned: bool = False) -> None:
        self.store: Final = store
        self._owned = owned
        inner = store.shared if isinstance(store, SharedStore) else store
        self.shared_store: Final = inner
        """The store itself, on which other writers may stand."""
        self._closed = False
        self._pid = os.getpid()
        with _lock:
            worker = workers.get(id(inner))
            if worker is None:
                worker = Worker(inner)
                worker.start()  # there may be no more threads
                workers[id(inner)] = worker
            worker.users += 1
        self._worker = worker

    @classmethod
    async def open(cls, opener: Callable[[], Store]) -> Self:
        """Opens a store off the loop and gives its writer, which closes it.

        Raises:
            Whatever the opener raises.
        """
        opening = _Opening(opener)
        opened = asyncio.get_running_loop().run_in_executor(None, opening.open)
        try:
            store = await asyncio.shield(opened)
        except asyncio.CancelledError:
            opened.add_done_callback(lambda done: done.cancelled() or done.exception())
            opening.give_up()
            raise
        try:
            return cls(store, owned=True)
        except BaseException:  # whatever it was, the store is closed
            store.close()
            raise

    def write(
        self,
        log: GroupLog[Any],
        batch: WriteBatch[Any],
        done: Callable[[StorageError | None], None],
    ) -> None:
        """Commits a batch; ``done`` gets None when it is durable, or why it is not.

        `InvalidBatch`, `StorageFull`, `StorageUnavailable` and `CorruptEntry` mean that nothing of it was
        written; `StoragePoisoned` that nobody knows.

        Raises:
            StorageClosed: this writer was closed.
        """
        self._submit(Write(log, batch, asyncio.get_running_loop(), done))

    def run(self, work: Callable[[], T], done: Callable[[T | Exception], None]) -> None:
        """Does something else that blocks, such as a read, after all that was submitted before it.

        Raises:
            StorageClosed: this writer was closed.
        """
        self._submit(Job(work, asyncio.get_running_loop(), done))

    async def call(self, work: Callable[[], T]) -> T:
        """The result of something that blocks, done in order.

        Raises:
            Whatever it raises. `StorageClosed`: this writer was closed.
        """
        return await self._ask(work)

    def _ask(self, work: Callable[[], T]) -> asyncio.Future[T]:
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        def done(outcome: T | Exception) -> None:
            if future.done():
                return
            if isinstance(outcome, Exception):
                future.set_exception(outcome)
            else:
                future.set_result(outcome)

        self.run(work, done)
        return future

    async def close(self) -> None:
        """Waits for what was submitted; then closes the store if it is owned, and the thread if
        nobody else uses it. Closing twice does nothing."""
        if self._closed or self._pid != os.getpid():
            return  # the store is the parent's
        closing = self._ask(self.store.close if self._owned else _nothing)
        self._closed = True
        with _lock:
            self._worker.users -= 1
            if not self._worker.users:
                self._worker.submit(Stop())
                del workers[id(self.shared_store)]
        await asyncio.shield(closing)

    def _submit(self, item: Write | Job) -> None:
        if self._closed:
            raise StorageClosed("the writer of this store was closed")
        if self._pid != os.getpid():
            raise StorageClosed("a store does not pass to a forked process")
        self._worker.submit(item)


def _nothing() -> None:
    """The last job of a writer that does not own its store."""
