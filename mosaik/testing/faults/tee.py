"""The `tee+` store wrapper, which runs two stores side by side and compares them.

```text
tee+lmdb:///a/b?second=sqlite:///c/d
```

Every write and every read goes to both stores. The first differing result raises `StoresDiffer`.
Store ids are not compared, because each store generates its own. The stores must start out equal:
both new, or one a copy of the other.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from itertools import zip_longest
from pathlib import Path
from reprlib import Repr
from threading import RLock
from typing import Any, Final, Generic, TypeVar, cast, overload

import msgspec

from mosaik.errors import ConfigError, CorruptEntry, MosaikError, StoragePoisoned
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import HardState, LogId, WriteBatch
from mosaik.primitives.ids import short
from mosaik.primitives.position import Cursor, IndexRange
from mosaik.primitives.run import Entries
from mosaik.storage import (
    Description,
    GroupLog,
    LogIdentity,
    Repairable,
    StorageURL,
    Store,
    SyncMode,
)
from mosaik.storage.registry import open_storage
from mosaik.testing.faults.wrapper import Batches, WrappedLog, WrappedStore, Wrapper

C = TypeVar("C")
T = TypeVar("T")
_repr: Final = Repr()
_repr.maxstring = _repr.maxother = 200


class StoresDiffer(StoragePoisoned):
    """The two stores of a `tee+` URL returned different results. The store is poisoned.

    Attributes:
        log: The group id of the log, or empty if the operation was on the whole store.
        index: The first index at which the results differ, or 0 if they are not about entries.
        operation: The call, as text.
        first: The first store's result or exception.
        second: The second store's result or exception.
    """

    def __init__(
        self, url: str, log: bytes, index: int, operation: str, first: object, second: object
    ) -> None:
        where = f"log {short(log)}" if log else "the store"
        at = f" at index {index}" if index else ""
        super().__init__(
            f"two stores differ in {where}{at}: {operation} gives {_repr.repr(first)} in "
            f"the first and {_repr.repr(second)} in the second",
            url=url,
        )
        self.log = log
        self.index = index
        self.operation = operation
        self.first = first
        self.second = second


class TeeLog(WrappedLog[C], Generic[C]):
    """One group's log in both stores.

    Attributes:
        group: The group id.
        inner: The log in the first store.
        second: The log in the second store.
    """

    def __init__(
        self, store: TeeStore, group: bytes, inner: GroupLog[C], second: GroupLog[C]
    ) -> None:
        super().__init__(store, inner)
        self.group: Final = group
        self.second: Final = second
        self._tee = store

    def available(self) -> IndexRange:
        return self._compare("available()", lambda log: log.available())

    def last(self) -> Cursor:
        return self._compare("last()", lambda log: log.last())

    def term_at(self, index: int) -> int | None:
        return self._compare(f"term_at({index})", lambda log: log.term_at(index), index)

    def get(self, index: int) -> Entry[C] | None:
        return self._compare(f"get({index})", lambda log: log.get(index), index)

    def get_range(self, first: int, last: int, *, limit: int | None = None) -> Sequence[Entry[C]]:
        operation = f"get_range({first}, {last}, limit={limit})"
        return self._compare(operation, lambda log: log.get_range(first, last, limit=limit))

    def delete(self) -> None:
        self._compare("delete()", lambda log: log.delete())

    def _compare(self, operation: str, call: Callable[[GroupLog[C]], T], index: int = 0) -> T:
        return self._tee.compare(
            self.group, operation, lambda: call(self.inner), lambda: call(self.second), index
        )

    def compare_state(self) -> None:
        """Compare the metadata of the two logs, without reading entries."""
        self._compare("hard_state", lambda log: self._normalize(log.hard_state))
        self._compare("last_pruned", lambda log: log.last_pruned)
        self._compare("last_id", lambda log: log.last_id)
        self._compare("term_starts", lambda log: list(log.term_starts))
        self._compare("snapshot", lambda log: log.snapshot)
        self._compare("suspect", lambda log: log.suspect)
        self._compare("suspect_term", lambda log: log.suspect_term)

    def second_batch(self, batch: WriteBatch[C]) -> WriteBatch[C]:
        """Return the batch for the second store, with that log's own store id substituted."""
        state = batch.hard_state
        if state is None or state.store != self.inner.hard_state.store:
            return batch
        own = msgspec.structs.replace(state, store=self.second.hard_state.store)
        return msgspec.structs.replace(batch, hard_state=own)

    def _normalize(self, state: HardState) -> HardState:
        if state.store != self.second.hard_state.store:
            return state
        return msgspec.structs.replace(state, store=self.inner.hard_state.store)


class TeeStore(WrappedStore):
    """A store that runs every operation on two stores and compares the results.

    Args:
        inner: The first store, whose results are returned.
        second: The store to compare it with.
    """

    def __init__(self, inner: Store, second: Store) -> None:
        super().__init__("tee", inner)
        self.second: Final = second
        # No write may come between the two halves of a comparison.
        self._lock = RLock()

    @property
    def key(self) -> str:
        return f"{super().key}+{self.second.key}"

    @property
    def poisoned(self) -> BaseException | None:
        return super().poisoned or self.second.poisoned

    @overload
    def log(self, identity: LogIdentity, decode: None = None) -> GroupLog[Any]: ...
    @overload
    def log(self, identity: LogIdentity, decode: Callable[[bytes], C]) -> GroupLog[C]: ...
    def log(
        self, identity: LogIdentity, decode: Callable[[bytes], Any] | None = None
    ) -> GroupLog[Any]:
        opened: list[GroupLog[Any]] = []

        def open_in(store: Store) -> None:
            opened.append(store.log(identity) if decode is None else store.log(identity, decode))

        with self._lock:
            self.compare(
                identity.group, "log()", lambda: open_in(self.inner), lambda: open_in(self.second)
            )
            log = TeeLog(self, identity.group, *opened)
            log.compare_state()
        return log

    def first_corrupt(self, identity: LogIdentity, index: int) -> int:
        def first(store: Store) -> int:
            if not isinstance(store, Repairable):
                return index
            return store.first_corrupt(identity, index)

        with self._lock:
            return min(first(self.inner), first(self.second))

    def repair(self, identity: LogIdentity, entries: Sequence[Entry[Any]]) -> bool:
        def repair(store: Store) -> bool:
            return isinstance(store, Repairable) and store.repair(identity, entries)

        with self._lock:  # Only one of the stores may be corrupt.
            return any([repair(self.inner), repair(self.second)])

    def read_for_repair(self, identity: LogIdentity, first: int, limit: int) -> list[Entry[Any]]:
        def read_for_repair(store: Store) -> list[Entry[Any]]:
            if not isinstance(store, Repairable):
                return []
            return store.read_for_repair(identity, first, limit)

        with self._lock:  # Only one of the stores may be corrupt.
            return max(read_for_repair(self.inner), read_for_repair(self.second), key=len)

    def discard_covered(self, identity: LogIdentity) -> bool:
        with self._lock:  # Only one of the stores may be corrupt, but both must prune.
            self.check_usable()
            stores = [each for each in (self.inner, self.second) if isinstance(each, Repairable)]
            changed = [store.discard_covered(identity) for store in stores]
            return any(changed)

    def mark_faulty(self, identity: LogIdentity, first: int) -> bool:
        def mark_faulty(store: Store) -> bool:
            return isinstance(store, Repairable) and store.mark_faulty(identity, first)

        with self._lock:
            return self.compare(
                identity.group,
                f"mark_faulty({first})",
                lambda: mark_faulty(self.inner),
                lambda: mark_faulty(self.second),
            )

    def logs(self) -> list[LogIdentity]:
        def listed(store: Store) -> list[LogIdentity]:
            return sorted(store.logs(), key=lambda each: each.group)

        return self.compare(b"", "logs()", lambda: listed(self.inner), lambda: listed(self.second))

    def commit(self, batches: Batches) -> None:
        with self._lock:
            self.check_usable()
            logs = [self._as_tee_log(log) for log, _ in batches]
            first = [(log.inner, batch) for log, (_, batch) in zip(logs, batches, strict=True)]
            second = [
                (log.second, log.second_batch(batch))
                for log, (_, batch) in zip(logs, batches, strict=True)
            ]
            group = logs[0].group if len(logs) == 1 else b""
            self.compare(
                group, "commit()", lambda: self.write(first), lambda: self.second.commit(second)
            )
            for log in logs:
                log.compare_state()

    def verify(self, log: GroupLog[Any], report: Callable[[int], None] | None = None) -> None:
        tee_log = self._as_tee_log(log)
        self.compare(
            tee_log.group,
            "verify()",
            lambda: self.inner.verify(tee_log.inner, report),
            lambda: self.second.verify(tee_log.second),
        )

    def describe(self) -> Description:
        first, second = self.inner.describe(), self.second.describe()
        synced = first.sync is second.sync is SyncMode.FULL
        return Description(
            url=f"tee+{first.url} with {second.url}",
            engine=f"{first.engine} and {second.engine}",
            sync=SyncMode.FULL if synced else SyncMode.OS,
            capabilities=first.capabilities & second.capabilities,
            settings={
                **{f"first {name}": value for name, value in first.settings.items()},
                **{f"second {name}": value for name, value in second.settings.items()},
            },
        )

    def idle(self) -> None:
        with self._lock:
            super().idle()
            self.second.idle()

    def release(self) -> None:
        with self._lock:
            try:
                super().release()
            finally:
                self.second.close()

    def compare(
        self,
        group: bytes,
        operation: str,
        first: Callable[[], T],
        second: Callable[[], T],
        index: int = 0,
    ) -> T:
        """Run an operation on both stores and return the result they agree on.

        Raises:
            StoresDiffer: The results differ.
            MosaikError: Both stores raised this error.
        """
        with self._lock:
            self.check_usable()
            one, other = _capture(first), _capture(second)
            if _comparable(one) != _comparable(other):
                at = index or _first_difference(one, other)
                url = self.describe().url
                difference = StoresDiffer(
                    url, group, at, operation, _unwrap_result(one), _unwrap_result(other)
                )
                self.poison(difference)
                raise difference
        if isinstance(one, _Raised):
            raise one.error
        return one

    def _as_tee_log(self, log: GroupLog[Any]) -> TeeLog[Any]:
        self.unwrap(log)
        assert isinstance(log, TeeLog)
        return log


class _Raised:
    """An exception captured as the result of an operation."""

    def __init__(self, error: MosaikError) -> None:
        self.error: Final = error

    def __repr__(self) -> str:
        return repr(self.error)


def _capture(call: Callable[[], T]) -> T | _Raised:
    try:
        return call()
    except MosaikError as error:
        return _Raised(error)


def _unwrap_result(result: object) -> object:
    return result.error if isinstance(result, _Raised) else result


def _comparable(result: object) -> object:
    """Return the part of a result that must be equal. For an error, that is its type and index."""
    if isinstance(result, _Raised):
        return type(result.error), _index_of(result.error)
    if isinstance(result, Entry):
        return result.sealed
    if isinstance(result, list | Entries):
        return [_comparable(each) for each in cast("Sequence[object]", result)]
    return result


def _first_difference(one: object, other: object) -> int:
    """Return the first index at which two results differ, or 0 if they are not about entries."""
    for result in (one, other):
        if isinstance(result, _Raised):
            return _index_of(result.error)
    if isinstance(one, LogId) and isinstance(other, LogId):
        return min(one.index, other.index) + (one.index != other.index)
    if isinstance(one, list | Entries) and isinstance(other, list | Entries):
        pairs = zip_longest(cast("Sequence[object]", one), cast("Sequence[object]", other))
        for pair in pairs:
            if _comparable(pair[0]) != _comparable(pair[1]):
                return next((each.index for each in pair if isinstance(each, Entry)), 0)
    return 0


def _index_of(error: MosaikError) -> int:
    return error.index if isinstance(error, CorruptEntry) else 0


class TeeOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The options of a `tee+` URL.

    Attributes:
        second: The URL of the second store. Percent-encode `?` and `&` in it as `%3F` and `%26`.
    """

    second: str


class _Tee(Wrapper[TeeOptions]):
    """The `tee+` plugin, which also opens the second store."""

    def connect(
        self,
        inner: Store,
        options: TeeOptions,
        opened: ExitStack,
        *,
        data_dir: Path | None,
        peer: bytes,
    ) -> TeeStore:
        second = open_storage(options.second, peer=peer, data_dir=data_dir)
        opened.callback(second.close)
        if second.key == inner.key:
            redacted = StorageURL.redact(options.second)
            raise ConfigError(f"both stores of the tee are {redacted}; name two different stores")
        return TeeStore(inner, second)


tee: Final = _Tee("tee", TeeOptions)
