"""Showing the commits of a built-in store to a subclass that overrides only ``write``.

Theory of operation
-------------------
Such a subclass cannot change what is read back, so it can keep the layout of its base class. The
backend's engine is opened as usual, and `ObservedEngine` describes each commit as a `Batch`. The batch
carries the commit, which `LogStore.write` runs when the subclass passes the batch on.

The subclass cannot misreport the outcome. A commit that it skips or that fails is an error, whatever
``write`` returns, and a commit that succeeded is never reported as refused.
"""

import struct
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, Final

from mosaik.errors import StorageClosed, StorageUnavailable
from mosaik.primitives.entry import Corruption
from mosaik.storage.adapter.commands import CommandSource
from mosaik.storage.adapter.thread import StoreMethodError
from mosaik.storage.contract import Description
from mosaik.storage.engine import Change, Engine
from mosaik.storage.protocol import Batch, Storage
from mosaik.storage.store.fork_safety import close_engine
from mosaik.storage.store.format.segments import split_segment

_LAST_INDEX: Final = (1 << 63) - 1


class _Commit:
    """A commit that runs at most once, because a failed sync must not be retried."""

    def __init__(self, engine: Engine, changes: Sequence[Change]) -> None:
        self._engine = engine
        self._changes = changes
        self.succeeded = False
        self.error: BaseException | None = None

    def run(self) -> None:
        if self.error is not None:
            raise self.error
        if not self.succeeded:
            try:
                self._engine.commit(self._changes)
            except BaseException as error:
                self.error = error
                raise
            self.succeeded = True


class ObservedEngine(CommandSource):
    """An `Engine` that commits to another through the ``write`` of a store. Call `wrap` first."""

    _inner: Engine

    def __init__(self, store: Storage[Any]) -> None:
        super().__init__(store)
        self._store = store

    def wrap(self, inner: Engine, is_encrypted: bool) -> Engine:
        self._inner = inner
        self.is_encrypted = is_encrypted
        return self

    def commit(self, changes: Sequence[Change]) -> None:
        name = type(self._store).__qualname__
        batch = self._batch_of(changes)
        commit = _Commit(self._inner, changes)
        vars(batch)["commit"] = (self._store, commit.run)
        try:
            self._store.write(batch)
        except Exception as error:  # the application's method may raise anything
            if commit.succeeded:
                raise StoreMethodError(f"{name}.write() raised {error!r}") from error
            # The base class raises `StorageClosed` for any other batch, which is explained below.
            if commit.error is None and not isinstance(error, StorageClosed):
                raise
        finally:
            del vars(batch)["commit"]
        if commit.error is not None:
            raise commit.error
        if not commit.succeeded:
            raise StorageUnavailable(
                f"{name}.write() must pass the batch that it receives to super().write(). To change "
                "batches or to read the store, override read() too",
                url=self.describe().url,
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
        close_engine(self._inner)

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
