"""Calling ``open``, ``write`` and ``close`` of a subclass of a built-in store that overrides no read.

Theory of operation
-------------------
Such a subclass cannot change what is read back, so it can keep the layout of its base class. The
backend's engine is used as usual, but `ObservedEngine` leaves three steps to the store: connecting,
each commit, which it describes as a `Batch`, and closing. `LogStore` runs a step when the subclass
calls ``super()``. As for any `Storage`, the calls come from one thread, while the lock is held.

The subclass cannot misreport the outcome. A step that fails is an error, whatever the method returns,
and a commit that succeeded is never reported as refused. To skip connecting or a commit is an error
too, and the engine is closed in any case.
"""

import struct
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, Final

from mosaik.errors import MosaikError, StorageUnavailable
from mosaik.primitives.entry import Corruption
from mosaik.storage.adapter.builtin import LogStore, redirect
from mosaik.storage.adapter.commands import CommandSource
from mosaik.storage.adapter.thread import StoreMethodError, StoreThread
from mosaik.storage.contract import Description
from mosaik.storage.engine import Change, Engine
from mosaik.storage.framework.fork_safety import close_engine, register_engine
from mosaik.storage.framework.format.segments import split_segment
from mosaik.storage.protocol import Batch

_LAST_INDEX: Final = (1 << 63) - 1


class _Step:
    """An action that runs at most once, because a failed sync must not be retried."""

    def __init__(self, action: Callable[[], None]) -> None:
        self._action = action
        self.succeeded = False
        self._error: BaseException | None = None

    def run(self) -> None:
        if self._error is not None:
            raise self._error
        if not self.succeeded:
            try:
                self._action()
            except BaseException as error:
                self._error = error
                raise
            self.succeeded = True

    @contextmanager
    def reporting_failure(self) -> Generator[None]:
        """Raise the action's own error after the block, whatever the subclass made of it."""
        try:
            yield
        except Exception:
            if self._error is None:
                raise
        if self._error is not None:
            raise self._error


class ObservedEngine(CommandSource):
    """An `Engine` that uses another through the methods of a store. It is also their `NativeCalls`."""

    _inner: Engine
    _thread: StoreThread
    _opening: _Step

    def __init__(self, store: LogStore) -> None:
        super().__init__(store)
        self._store = store
        self._name = type(store).__qualname__
        self._url = store.url.text()
        self._resources = ExitStack()
        self._closing = _Step(lambda: close_engine(self._inner))
        self._pending: tuple[Batch, _Step] | None = None

    def connect(self, connect: Callable[[], Engine]) -> Engine:
        def open_inner() -> None:
            self._inner = register_engine(connect())

        self._opening = _Step(open_inner)
        with ExitStack() as resources:
            redirect(self._store, self)
            resources.callback(redirect, self._store, None)
            resources.callback(self.on_close)
            with self._opening.reporting_failure():
                self._thread = StoreThread(self._store, self._url)
                resources.callback(self._thread.close)
            if not self._opening.succeeded:
                problem = f"{self._name}.open() must call super().open()"
                raise StorageUnavailable(problem, url=self._url)
            self._resources = resources.pop_all()
        return self._inner

    def on_open(self) -> None:
        self._opening.run()

    def on_write(self, batch: Batch[Any]) -> None:
        pending = self._pending
        if pending is None or pending[0] is not batch:
            raise self._batch_not_passed()
        pending[1].run()

    def on_close(self) -> None:
        if self._opening.succeeded:
            self._closing.run()

    def commit(self, changes: Sequence[Change]) -> None:
        batch = self._batch_of(changes)
        commit = _Step(lambda: self._inner.commit(changes))
        self._pending = batch, commit
        try:
            with commit.reporting_failure():
                self._thread.write(batch)
        except MosaikError as error:
            if commit.succeeded:
                raise StoreMethodError(f"{self._name}.write() raised {error!r}") from error
            raise
        finally:
            self._pending = None
        if not commit.succeeded:
            raise self._batch_not_passed()

    def _batch_not_passed(self) -> StorageUnavailable:
        return StorageUnavailable(
            f"{self._name}.write() must pass the batch that it receives to super().write(). To change "
            "batches or to read the store, override read() too",
            url=self._url,
        )

    def sync(self) -> None:
        self._inner.sync()

    def logs(self) -> list[bytes]:
        return self._inner.logs()

    def meta(self, log: bytes) -> bytes | None:
        return self._inner.meta(log)

    def segments(self, log: bytes, first: int, last: int, limit: int) -> list[tuple[int, bytes]]:
        return self._inner.segments(log, first, last, limit)

    def last_segment(self, log: bytes) -> tuple[int, bytes] | None:
        return self._inner.last_segment(log)

    def describe(self) -> Description:
        return self._inner.describe()

    def close(self) -> None:
        self._resources.close()

    def _batch_of(self, changes: Sequence[Change]) -> Batch:
        entries = [
            (change.log, index, data)
            for change in changes
            for first, segment in change.segments
            for index, data in enumerate(self._split(first, segment), first)
        ]
        batch: Batch = Batch(
            delete=[each for change in changes for each in _deleted(change)],
            entries=[(index, data) for _, index, data in entries],
            state=b"".join(change.meta or b"" for change in changes) or b"\0",
        )
        self._attach_commands(batch, lambda: entries)
        return batch

    def _split(self, first: int, segment: bytes) -> list[bytes]:
        if not self.is_encrypted:
            with suppress(
                Corruption, struct.error
            ):  # A rewritten segment may hold corrupt entries.
                return split_segment(first, segment)
        return [segment]


def _deleted(change: Change) -> Iterator[tuple[int, int]]:
    if change.drop:
        yield 0, _LAST_INDEX
    if change.delete_from is not None:
        yield change.delete_from, _LAST_INDEX
    if change.delete_below:
        yield 0, change.delete_below - 1
