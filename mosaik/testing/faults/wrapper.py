"""Base classes for a store that wraps another store and changes some of its behaviour.

A wrapper is a storage plugin that is selected by the part of the scheme before a plus sign. For
`slow+lmdb:///…`, the `slow` plugin opens `lmdb:///…` and wraps it. The inner store keeps its own
lock, watermark and identity. A wrapper stores no data.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final, Generic, Self, TypeVar, overload

import msgspec

from mosaik.errors import InvalidBatch, StorageClosed, StoragePoisoned
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import HardState, LogId, SnapshotRef, WriteBatch
from mosaik.primitives.position import Cursor, IndexRange
from mosaik.storage import (
    Capability,
    Description,
    GroupLog,
    LogIdentity,
    Repairable,
    Store,
)
from mosaik.storage.plugin import API_VERSION
from mosaik.storage.registry import examine_storage, open_storage
from mosaik.storage.store.pool import share
from mosaik.storage.url import StorageURL

C = TypeVar("C")
O = TypeVar("O", bound=msgspec.Struct)  # noqa: E741  # options

#: The argument of `Store.commit`.
Batches = Sequence[tuple[GroupLog[Any], WriteBatch[Any]]]


class WrappedLog(Generic[C]):
    """A `GroupLog` that reads from the inner log and writes through its `WrappedStore`.

    Attributes:
        inner: The wrapped log.
    """

    def __init__(self, store: WrappedStore, inner: GroupLog[C]) -> None:
        self._store = store
        self.inner: Final = inner

    @property
    def store(self) -> WrappedStore:
        return self._store

    @property
    def identity(self) -> LogIdentity:
        return self.inner.identity

    @property
    def hard_state(self) -> HardState:
        return self.inner.hard_state

    @property
    def last_pruned(self) -> LogId:
        return self.inner.last_pruned

    @property
    def last_id(self) -> LogId:
        return self.inner.last_id

    @property
    def term_starts(self) -> Sequence[tuple[int, int]]:
        return self.inner.term_starts

    @property
    def snapshot(self) -> SnapshotRef | None:
        return self.inner.snapshot

    @property
    def suspect(self) -> IndexRange | None:
        return self.inner.suspect

    @property
    def suspect_term(self) -> int:
        return self.inner.suspect_term

    def available(self) -> IndexRange:
        return self.inner.available()

    def last(self) -> Cursor:
        return self.inner.last()

    def term_at(self, index: int) -> int | None:
        return self.inner.term_at(index)

    def get(self, index: int) -> Entry[C] | None:
        self._store.check_usable()
        return self.inner.get(index)

    def get_range(self, first: int, last: int, *, limit: int | None = None) -> Sequence[Entry[C]]:
        self._store.check_usable()
        return self.inner.get_range(first, last, limit=limit)

    def write(self, batch: WriteBatch[C]) -> None:
        self._store.commit([(self, batch)])

    def append(self, entries: Sequence[Entry[C]]) -> None:
        self.write(WriteBatch(entries=entries))

    def truncate(self, at: int) -> None:
        self.write(WriteBatch(truncate_from=at))

    def prune_prefix(self, up_to: int) -> None:
        self.write(WriteBatch(prune_to=up_to))

    def reset_to(self, last_pruned: LogId) -> None:
        self.write(WriteBatch(reset_to=last_pruned))

    def delete(self) -> None:
        self._store.check_usable()
        self.inner.delete()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.inner!r})"


class WrappedStore:
    """A `Store` that delegates to another store.

    To inject a fault, override `write` and raise the result of `poison` where a disk would fail.

    Args:
        scheme: The wrapper's URL scheme, without the plus sign.
        inner: The store to wrap. The wrapper closes it.
    """

    def __init__(self, scheme: str, inner: Store) -> None:
        self.scheme: Final = scheme
        self.inner: Final = inner
        self._poison: BaseException | None = None
        self._closed = False

    @property
    def key(self) -> str:
        # The key differs from the inner store's, so that opening that one directly bypasses the
        # wrapper.
        return f"{self.scheme}+{self.inner.key}"

    @property
    def poisoned(self) -> BaseException | None:
        return self._poison or self.inner.poisoned

    @overload
    def log(self, identity: LogIdentity, decode: None = None) -> GroupLog[Any]: ...
    @overload
    def log(self, identity: LogIdentity, decode: Callable[[bytes], C]) -> GroupLog[C]: ...
    def log(
        self, identity: LogIdentity, decode: Callable[[bytes], Any] | None = None
    ) -> GroupLog[Any]:
        self.check_usable()
        # Two calls, so that the type checker can choose an overload for each.
        inner = self.inner.log(identity) if decode is None else self.inner.log(identity, decode)
        return WrappedLog(self, inner)

    def logs(self) -> list[LogIdentity]:
        self.check_usable()
        return self.inner.logs()

    def commit(self, batches: Batches) -> None:
        self.check_usable()
        self.write([(self.unwrap(log), batch) for log, batch in batches])

    def write(self, batches: Batches) -> None:
        """Commit batches to the inner store. Subclasses override this method.

        Args:
            batches: Pairs of an inner log and the batch to write to it.
        """
        self.inner.commit(batches)

    def verify(self, log: GroupLog[Any], report: Callable[[int], None] | None = None) -> None:
        self.check_usable()
        self.inner.verify(self.unwrap(log), report)

    def first_corrupt(self, identity: LogIdentity, index: int) -> int:
        self.check_usable()
        inner = self.inner
        return inner.first_corrupt(identity, index) if isinstance(inner, Repairable) else index

    def repair(self, identity: LogIdentity, entries: Sequence[Entry[Any]]) -> bool:
        self.check_usable()
        return isinstance(self.inner, Repairable) and self.inner.repair(identity, entries)

    def read_for_repair(self, identity: LogIdentity, first: int, limit: int) -> list[Entry[Any]]:
        self.check_usable()
        inner = self.inner
        return (
            inner.read_for_repair(identity, first, limit) if isinstance(inner, Repairable) else []
        )

    def discard_covered(self, identity: LogIdentity) -> bool:
        self.check_usable()
        return isinstance(self.inner, Repairable) and self.inner.discard_covered(identity)

    def mark_faulty(self, identity: LogIdentity, first: int) -> bool:
        self.check_usable()
        return isinstance(self.inner, Repairable) and self.inner.mark_faulty(identity, first)

    def describe(self) -> Description:
        inner = self.inner.describe()
        return msgspec.structs.replace(inner, url=f"{self.scheme}+{inner.url}")

    def idle(self) -> None:
        self.check_usable()
        self.inner.idle()

    def close(self) -> None:
        self._closed = True
        self.release()

    def release(self) -> None:
        """Close the inner store. This is idempotent."""
        self.inner.close()

    def unwrap(self, log: GroupLog[Any]) -> GroupLog[Any]:
        """Return the inner log that one of this store's logs wraps.

        Raises:
            InvalidBatch: The log belongs to another store.
        """
        if not isinstance(log, WrappedLog) or log.store is not self:
            raise InvalidBatch(f"{log!r} is not a log of this store", url=self.describe().url)
        return log.inner

    def check_usable(self) -> None:
        """Check that the store is neither poisoned nor closed.

        Raises:
            StoragePoisoned: `poison` was called.
            StorageClosed: `close` was called.
        """
        if self._poison is not None:
            raise self._poisoned_error() from self._poison
        if self._closed:
            raise StorageClosed("the store is closed", url=self.describe().url)

    def poison(self, error: Exception) -> StoragePoisoned:
        """Poison this store as a failed write would, and close the inner store so that it can be
        reopened.

        Args:
            error: The cause, usually an `OSError`.

        Returns:
            The exception for the caller to raise.
        """
        self._poison = error
        self.release()
        poisoned = self._poisoned_error()
        poisoned.__cause__ = error
        return poisoned

    def _poisoned_error(self) -> StoragePoisoned:
        return StoragePoisoned(f"{self._poison}; reopen the store", url=self.describe().url)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        state = "poisoned" if self._poison else "closed" if self._closed else "open"
        return f"{type(self).__name__}({self.inner!r}, {state})"


class Wrapper(Generic[O]):
    """A `WrapperPlugin` that opens the inner store and wraps it.

    Args:
        scheme: The URL prefix before the plus sign. It is also the entry point's name.
        options: A frozen struct of the wrapper's URL options. All other options go to the inner
            store.
        wrap: Creates the wrapper from the inner store and the options. Not needed if `connect` is
            overridden.
    """

    wraps: Final = True
    capabilities: Final[frozenset[Capability]] = frozenset()
    drivers: Final[Sequence[str]] = ()
    install: Final = ""
    api_version: Final = API_VERSION

    def __init__(
        self,
        scheme: str,
        options: type[O],
        wrap: Callable[[Store, O], WrappedStore] | None = None,
    ) -> None:
        self.scheme: Final = scheme
        self.options: Final = options
        self._wrap = wrap

    def open(self, url: StorageURL, options: O, *, data_dir: Path | None, peer: bytes) -> Store:
        """Open the inner store and wrap it. Opening the same URL twice in one process shares both."""
        with ExitStack() as opened:
            inner = open_storage(url, peer=peer, data_dir=data_dir)
            opened.callback(inner.close)
            wrapped = self.connect(inner, options, opened, data_dir=data_dir, peer=peer)
            shared = share(wrapped.key, options, lambda: wrapped, peer=peer)
            if shared.shared is wrapped:
                opened.pop_all()  # The wrapper now owns the stores and closes them.
        return shared

    def connect(
        self,
        inner: Store,
        options: O,
        opened: ExitStack,
        *,
        data_dir: Path | None,
        peer: bytes,
    ) -> WrappedStore:
        """Create the wrapper for an open inner store.

        If this process already has the same wrapper open, the new one is discarded and `opened` is
        unwound.

        Args:
            inner: The inner store.
            options: The wrapper's URL options.
            opened: Register the cleanup of any further resource here.
            data_dir: The node's data directory, if it has one.
            peer: The node's peer id.
        """
        del opened, data_dir, peer
        return self._wrap(inner, options) if self._wrap else WrappedStore(self.scheme, inner)

    def examine(self, url: StorageURL, *, data_dir: Path | None) -> None:
        """Examine the inner store. See `mosaik.storage.examine_storage`."""
        examine_storage(url, data_dir=data_dir)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.scheme!r})"
