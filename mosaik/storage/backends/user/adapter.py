"""An `Engine` on top of a `Storage`, so that an application's store gets the whole storage contract.

Theory of operation
-------------------
An engine holds rows and a meta record for each of many logs. A `Storage` has one table of entries and one
state record. The adapter maps the first onto the second, and one commit onto one `Batch`.

*Entries.* A row is split into its entries, and each entry is read back as a row of its own. Each log owns
a window of `WINDOW` store indexes. The first log's window begins at 0, so in a store with one group the
store index is the log index.

*State.* The state record lists each log's meta, its window, and its first and last index. It has a
checksum and is rewritten by every batch. The store therefore needs no query but a range read.

*Missing entries.* An index that the state record lists and the store does not return is presented as an
empty row. The framework then reports or repairs it like any other corrupt entry; it never sees a log that
is merely shorter.

*Other writers.* A store without a path has no lock, and the protocol has no conditional write. Its owner is
in the state record, which keeps out every node that opens it later. Nodes that find it empty at the same time
each write a claim, wait, and read it back, so that only the last writer goes on (Fischer's protocol). That
relies on timing, so the state record is also compared before every commit.
"""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from mosaik.errors import CorruptEntry, StorageFull, StorageLocked
from mosaik.storage.backends.user.self_test import self_test
from mosaik.storage.backends.user.thread import StoreThread
from mosaik.storage.contract import Description, SyncMode
from mosaik.storage.engine import Change
from mosaik.storage.protocol import Batch, Storage, capabilities_of
from mosaik.storage.store.format.metadata import RecordCodec
from mosaik.storage.store.format.segments import segment_of_entry, split_segment

__all__ = ["MAX_GROUPS", "WINDOW", "RemoteStorageEngine", "StorageEngine"]

#: Store indexes that one log owns.
WINDOW: Final = 1 << 48
#: Logs in one store, at most. Every batch rewrites a record that lists them all.
MAX_GROUPS: Final = 1024
#: Entries that one call of `Storage.read` asks for, at most.
_MAX_READ: Final = 4096
#: A claim waits this many seconds, plus a multiple of the time that it took to write, for competing claims.
_CLAIM_DELAY: Final = 0.02
_CLAIM_WRITES: Final = 5


class _Log(msgspec.Struct, frozen=True, array_like=True):
    """One log in the state record.

    Attributes:
        key: see `Change.log`.
        meta: see `Change.meta`; empty if there is none.
        offset: store index minus log index.
        first, last: the log indexes that the store holds; ``first > last`` if it holds none.
    """

    key: bytes
    meta: bytes = b""
    offset: int = 0
    first: int = 1
    last: int = 0

    @property
    def has_entries(self) -> bool:
        return self.first <= self.last

    @property
    def window(self) -> int:
        return (self.first + self.offset) // WINDOW


class _State(msgspec.Struct, frozen=True, array_like=True):
    """The state record.

    Attributes:
        name: random; names the sidecar files of a store without a path.
        epoch: see `Fenced.last_write_epoch`.
        revision: counts the batches. A database may skip a write, and its sync, that changes no byte.
    """

    name: str
    epoch: int = 0
    revision: int = 0
    logs: tuple[_Log, ...] = ()


_codec: Final = RecordCodec(_State, "store's state")


class StorageEngine:
    """Implements `Engine` for a store that is locked before it is opened. Opens the store.

    Raises:
        CorruptEntry: the state record is corrupt. Also whatever `Storage.open` and `Storage.state` raise.
    """

    def __init__(self, store: Storage[Any], url: str) -> None:
        self._url = url
        self._durable = store.durable
        self._description = Description(
            url=url,
            engine=type(store).__qualname__,
            sync=SyncMode.FULL,
            capabilities=capabilities_of(store),
        )
        self._store = StoreThread(store, url)
        try:
            self._found = self._load()
        except BaseException:  # the store is closed in every case
            self._store.close()
            raise
        self._state = self._found or _State(os.urandom(8).hex())
        self._logs = {log.key: log for log in self._state.logs}
        self._epoch = self._state.epoch + 1

    @property
    def name(self) -> str:
        """A random name that the store keeps from its first commit on."""
        return self._state.name

    def sync(self) -> None:
        """Writes one batch, whose sync also covers a commit that a killed process left unsynced."""
        if self._logs:
            with suppress(StorageFull):  # a full store can still be read
                self.commit([])

    def logs(self) -> list[bytes]:
        return [key for key, log in self._logs.items() if log.meta]

    def meta(self, log: bytes) -> bytes | None:
        return self._logs.get(log, _Log(log)).meta or None

    def segments(self, log: bytes, first: int, last: int, limit: int) -> list[tuple[int, bytes]]:
        held = self._logs.get(log)
        if held is None or not held.has_entries:
            return []
        start = min(max(first, held.first), held.last)
        end = max(start, min(last, held.last))
        found: list[tuple[int, bytes]] = []
        size, step = 0, 1
        while start <= end:
            stop = min(end, start + step - 1)
            entries = self._store.read(start + held.offset, stop + held.offset)
            for index in range(start, stop + 1):
                row = segment_of_entry(index, entries.get(index + held.offset, b""))
                found.append((index, row))
                size += len(row)
                if size >= limit:
                    return found
            # Sizes are unknown in advance: ask for what should fill the limit, and grow gradually.
            start = stop + 1
            step = min(8 * step, _MAX_READ, (limit - size) * len(found) // size + 1)
        return found

    def last_segment(self, log: bytes) -> tuple[int, bytes] | None:
        last = self._logs.get(log, _Log(log)).last
        return next(iter(self.segments(log, last, last, 1)), None)

    def commit(self, changes: Sequence[Change]) -> None:
        if not self._logs:
            self._test_new_store()
        draft = _Draft(self._logs, self._url)
        for change in changes:
            draft.apply(change)
        state = self._next_state(tuple(draft.logs.values()))
        entries = list(draft.entries.items())
        self._write(Batch(delete=draft.delete, entries=entries, state=_codec.encode(state)))
        self._state, self._logs = state, draft.logs

    def describe(self) -> Description:
        return self._description

    def close(self) -> None:
        self._store.close()

    def _write(self, batch: Batch) -> None:
        self._store.write(batch)

    def _claim(self) -> None:
        """Makes sure that no other node starts on this new store. Here the lock does that."""

    def _load(self) -> _State | None:
        blob = self._store.state()
        return _codec.decode(blob, url=self._url) if blob else None

    def _next_state(self, logs: tuple[_Log, ...]) -> _State:
        return _State(self.name, self._epoch, self._state.revision + 1, logs)

    def _test_new_store(self) -> None:
        if self._store.read(1, 1):
            raise CorruptEntry(0, "the store holds entries, but no state record", url=self._url)
        self._claim()

        def next_state() -> bytes:
            self._state = self._next_state(())
            return _codec.encode(self._state)

        self_test(self._store, next_state, durable=self._durable)


class RemoteStorageEngine(StorageEngine):
    """Implements `Engine` and `Fenced` for a durable store without a ``path``.

    No local lock keeps another machine out of such a store.
    """

    @property
    def epoch(self) -> int:
        return self._epoch

    @property
    def last_write_epoch(self) -> int:
        return self._state.epoch

    def sync(self) -> None:
        """Writes nothing: the store's owner is not checked yet, and it may be another running node."""

    def check(self) -> None:
        if self._logs:
            self._require_state(self._state)

    def _write(self, batch: Batch) -> None:
        self._require_state(self._state)
        super()._write(batch)

    def _claim(self) -> None:
        began = time.monotonic()
        self._require_state(self._found)
        state = self._next_state(())
        self._store.write(Batch(state=_codec.encode(state)))
        self._found = self._state = state
        time.sleep(_CLAIM_DELAY + _CLAIM_WRITES * (time.monotonic() - began))
        # No state at all is the store's own fault, which the self-test explains.
        self._require_state(state, None)

    def _require_state(self, *expected: _State | None) -> None:
        if self._load() not in expected:
            raise StorageLocked(
                "the store's state record is not the one that this node wrote last; another process "
                "writes to the store, or it was restored; give each node a store of its own",
                url=self._url,
            )


class _Draft:
    """Collects the changes of one commit.

    Attributes:
        logs: the logs after the commit.
        delete, entries: see `Batch`.
    """

    def __init__(self, logs: dict[bytes, _Log], url: str) -> None:
        self.logs = dict(logs)
        self.delete: list[tuple[int, int]] = []
        self.entries: dict[int, bytes] = {}
        self._url = url

    def apply(self, change: Change) -> None:
        """Adds one change.

        Raises:
            StorageFull: the store has `MAX_GROUPS` logs, or a log has used up its window.
        """
        log = self.logs.pop(change.log, None) or _Log(change.log)
        if change.drop:
            log = self._keep(log, 1, 0)
        if change.delete_from is not None:
            log = self._keep(log, log.first, change.delete_from - 1)
        if change.delete_below is not None:
            log = self._keep(log, change.delete_below, log.last)
        for first, row in change.segments:
            log = self._put(log, first, split_segment(first, row))
        if change.meta is not None:
            log = replace(log, meta=change.meta)
        if log.meta or log.has_entries:
            # The store's own record takes the place of one more log.
            if len(self.logs) > MAX_GROUPS:
                raise StorageFull(f"a Storage holds at most {MAX_GROUPS} logs", url=self._url)
            self.logs[log.key] = log

    def _keep(self, log: _Log, first: int, last: int) -> _Log:
        """Deletes the entries outside ``first`` to ``last``."""
        first, last = max(first, log.first), min(last, log.last)
        if first > last:
            self._delete(log, log.first, log.last)
            return _Log(log.key, log.meta)
        self._delete(log, log.first, first - 1)
        self._delete(log, last + 1, log.last)
        return replace(log, first=first, last=last)

    def _delete(self, log: _Log, first: int, last: int) -> None:
        if first <= last:
            first, last = first + log.offset, last + log.offset
            self.delete.append((first, last))
            # The store deletes before it inserts, so it would keep what an earlier change has put.
            self.entries = {i: data for i, data in self.entries.items() if not first <= i <= last}

    def _put(self, log: _Log, first: int, entries: list[bytes]) -> _Log:
        last = first + len(entries) - 1
        if not log.has_entries:
            used = {other.window for other in self.logs.values() if other.has_entries}
            window = next(each for each in count() if each not in used)
            # A log may restart at any index. It then gets most of its window to grow into.
            base = 0 if first < WINDOW // 2 else first - WINDOW // 4
            log = replace(log, offset=window * WINDOW - base, first=first, last=last)
        if {(first + log.offset) // WINDOW, (last + log.offset) // WINDOW} != {log.window}:
            raise StorageFull(f"entry {last} is beyond the log's range of indexes", url=self._url)
        self.entries.update(enumerate(entries, first + log.offset))
        return replace(log, first=min(first, log.first), last=max(last, log.last))
