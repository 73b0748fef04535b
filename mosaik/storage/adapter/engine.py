"""An `Engine` on top of a `Storage`, which gives an application's store the whole storage contract.

Theory of operation
-------------------
An engine holds segments and metadata for each of many logs. A `Storage` has one table of
entries and one state record. The adapter maps the first onto the second, and one commit onto one
`Batch`.

*Entries.* A segment is split into its entries, and each entry is read back as a segment of its own.
Each log owns a window of `WINDOW` store indexes. The first log's window begins at 0, so in a store
with one group the store index is the log index.

*State.* Each log has a record with its metadata, its window, and its first and last index, so the
store needs no query but a range read. The records of the store itself and of its first group are in
the state record, which every batch rewrites. Any other is stored as an entry, at an index above all
windows, and is written only when its log changes. The state record has the sum of their checksums,
which reveals one that is missing or stale.

*Missing entries.* An index that the state record lists and the store does not return is presented
as an empty segment. The framework then reports or repairs it like any other corrupt entry; it never
sees a log that is merely shorter.

*Other writers.* A store without a path has no lock of mosaik's. Its
owner is in the state record, which keeps out every node that opens it later. Nodes that find it
empty at the same time each write a claim, wait, and read it back, so that only the last writer
continues (Fischer's protocol). That relies on timing, so the state record is also compared before
every commit.

*Conditional stores* make that comparison within the write, so they need neither the claim nor the
read. Their batches form one chain, and an opener's first batch *fences* all earlier openers: every
batch of theirs is refused from then on, even one that has been under way since a timeout. Until that
first batch the store may change, so each read is followed by a check that it has not.

Two openers that start from the same record would compute the same next one, and each could take the
other's for its own. So each adds a random id to its records.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import count
from typing import Final
from zlib import crc32

import msgspec
from msgspec.structs import asdict, replace

from mosaik.errors import (
    CorruptEntry,
    StorageFull,
    StorageLocked,
    StorageLost,
    StorageUnavailable,
)
from mosaik.storage.adapter.commands import CommandSource
from mosaik.storage.adapter.self_test import run_self_test, would_overwrite
from mosaik.storage.adapter.size import SizeMethod
from mosaik.storage.adapter.thread import StoreThread
from mosaik.storage.contract import Description
from mosaik.storage.engine import Change
from mosaik.storage.framework.format.metadata import MetadataCodec
from mosaik.storage.framework.format.segments import segment_of_entry, split_segment
from mosaik.storage.protocol import AnyStorage, Batch, capabilities_of, has_size, is_conditional

#: The number of store indexes that one log owns.
WINDOW: Final = 1 << 48
#: The maximum number of logs in one store. Opening it reads the records of all.
MAX_GROUPS: Final = 1024
#: The records in this many slots are part of the state record.
_INLINE_SLOTS: Final = 2
#: The store index of any other record is this plus its slot.
_RECORDS_START: Final = 1 << 62
#: The maximum number of entries requested in one call of `Storage.read`.
_MAX_READ: Final = 4096
#: A claim waits this many seconds, plus a multiple of the time that it took to write, for competing claims.
_CLAIM_DELAY: Final = 0.02
_CLAIM_WRITES: Final = 5


class _Log(msgspec.Struct, frozen=True, array_like=True):
    """The record of one log. No two logs have the same ``slot``.

    ``meta`` is `Change.meta`, or empty. ``offset`` is the store index minus the log index. The store
    holds the log indexes from ``first`` to ``last``; ``last`` is less than ``first`` if it holds none.
    """

    key: bytes
    slot: int = 0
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
        name: A random name for the sidecar files of a store without a path.
        epoch: See `HasEpoch.last_write_epoch`.
        revision: Counts the batches, so that each changes the record. A database may skip a write,
            and its sync, if no byte changes.
        logs: The records in the first `_INLINE_SLOTS` slots.
        checksum: The sum of the checksums of all other records.
    """

    name: str
    epoch: int = 0
    revision: int = 0
    logs: tuple[_Log, ...] = ()
    checksum: int = 0


class _ConditionalState(_State, frozen=True):
    """The state record of a conditional store. The decoder of `_State` skips the opener's id."""

    opener: bytes = b""


_codec: Final = MetadataCodec(_State, "store's state")
_conditional_codec: Final = MetadataCodec(_ConditionalState, "store's state")
_log_codec: Final = MetadataCodec(_Log, "log")


def _checksum(record: bytes) -> int:
    """Return a checksum that is never 0, so that a sum of 0 means that there are no records."""
    return crc32(record) + 1


class StorageEngine(CommandSource):
    """An `Engine` for a `Storage` that is protected by a file lock. The constructor opens the store."""

    def __init__(self, store: AnyStorage, url: str, secrets: Sequence[str]) -> None:
        super().__init__(store)
        self._url = url
        self._durable = store.durable
        self._description = Description(
            url=url,
            engine=type(store).__qualname__,
            capabilities=capabilities_of(store),
        )
        self._store = StoreThread(store, url, secrets)
        if callable(getattr(store, "rewrite", None)):
            self.rewrite = self._store.rewrite  # Only then does this engine implement `Rewrites`.
        if has_size(store):
            self.size = SizeMethod(self._store)  # Likewise for `HasSize`.
        try:
            self._store.expected_state = self._store.state() or None
            self._initial_state = self._decode_state(self._store.expected_state)
            self._state = self._initial_state or _State(os.urandom(8).hex())
            self._logs = self._load_logs()
        except BaseException:  # close the store on any failure
            self._store.close()
            raise
        self._epoch = self._state.epoch + 1

    @property
    def name(self) -> str:
        return self._state.name

    @property
    def revision(self) -> int:
        return self._state.revision

    def sync(self) -> None:
        """Write one batch, whose sync also covers a commit that a killed process left unsynced."""
        if self._logs:
            with suppress(StorageFull):  # a full store can still be read
                self.commit([])

    def logs(self) -> list[bytes]:
        return [key for key, log in self._logs.items() if log.meta]

    def meta(self, log: bytes) -> bytes | None:
        return self._logs.get(log, _Log(log)).meta or None

    def segments(self, log: bytes, first: int, last: int, limit: int) -> list[tuple[int, bytes]]:
        record = self._logs.get(log)
        if record is None or not record.has_entries:
            return []
        start = min(max(first, record.first), record.last)
        end = max(start, min(last, record.last))
        found: list[tuple[int, bytes]] = []
        size, step = 0, 1
        while start <= end:
            stop = min(end, start + step - 1)
            entries = self._read(start + record.offset, stop + record.offset)
            for index in range(start, stop + 1):
                segment = segment_of_entry(index, entries.get(index + record.offset, b""))
                found.append((index, segment))
                size += len(segment)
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
            self._start_new_store()
        builder = _BatchBuilder(self._logs, self._url)
        for change in changes:
            builder.apply(change)
        state = builder.finish(self._next_state())
        entries = [*builder.entries.items(), *builder.records.items()]
        batch: Batch = Batch(delete=builder.delete, entries=entries, state=_codec.encode(state))
        self._attach_commands(batch, builder.entries_by_log)
        self._write(batch)
        self._state, self._logs = state, builder.logs

    def describe(self) -> Description:
        return self._description

    def close(self) -> None:
        self._store.close()

    def _write(self, batch: Batch) -> None:
        self._store.write_next(batch)

    def _claim(self) -> None:
        """Make sure that no other node starts on this new store. In this class the file lock does that."""

    def _read(self, first: int, last: int) -> dict[int, bytes]:
        return self._store.read(first, last)

    def _decode_state(self, blob: bytes | None) -> _State | None:
        return _codec.decode(blob, url=self._url) if blob else None

    def _load_logs(self) -> dict[bytes, _Log]:
        logs, checksum = list(self._state.logs), self._state.checksum
        if checksum:
            records = self._read(_RECORDS_START, _RECORDS_START + MAX_GROUPS).values()
            if sum(map(_checksum, records)) != checksum:
                reason = "the record of a log is missing, corrupt or older than the state record"
                raise CorruptEntry(0, reason, url=self._url)
            logs += [_log_codec.decode(each, url=self._url) for each in records]
        return {log.key: log for log in logs}

    def _next_state(self) -> _State:
        return replace(self._state, epoch=self._epoch, revision=self._state.revision + 1)

    def _start_new_store(self) -> None:
        if self._store.read(1, 1) or (self._initial_state is None and would_overwrite(self._store)):
            raise CorruptEntry(0, "the store holds entries, but no state record", url=self._url)
        self._claim()
        run_self_test(self._store, self._write_test_batch, durable=self._durable)

    def _write_test_batch(
        self, delete: Sequence[tuple[int, int]], entries: Sequence[tuple[int, bytes]]
    ) -> bytes:
        """Write one batch of the self-test, and return its state record."""
        self._state = self._next_state()
        state = _codec.encode(self._state)
        self._store.write_next(Batch(delete=delete, entries=entries, state=state))
        return state


class RemoteStorageEngine(StorageEngine):
    """An `Engine` for a durable `Storage` without a ``path``. Also implements `HasEpoch`.

    No local lock can keep another machine out of such a store.
    """

    @property
    def epoch(self) -> int:
        return self._epoch

    @property
    def last_write_epoch(self) -> int:
        return self._state.epoch

    def sync(self) -> None:
        """Write nothing: the store's owner has not been checked yet, and may be another running node."""

    def check(self) -> None:
        if self._logs:
            self._require_state(self._state)

    def _write(self, batch: Batch) -> None:
        self._require_state(self._state)
        super()._write(batch)

    def _claim(self) -> None:
        began = time.monotonic()
        self._require_state(self._initial_state)
        state = self._next_state()
        self._store.write_next(Batch(state=_codec.encode(state)))
        self._initial_state = self._state = state
        time.sleep(_CLAIM_DELAY + _CLAIM_WRITES * (time.monotonic() - began))
        # A missing state record is a bug in the store, which the self-test reports more clearly.
        self._require_state(state, None)

    def _require_state(self, *expected: _State | None) -> None:
        if self._decode_state(self._store.state()) not in expected:
            raise StorageLocked(
                "the store's state record is not the one that this node wrote last; another process "
                "writes to the store, or it was restored; give each node a store of its own",
                url=self._url,
            )


class ConditionalStorageEngine(RemoteStorageEngine):
    """An `Engine` for a remote `Storage` that declares ``conditional``. Also implements `Fences`."""

    def __init__(self, store: AnyStorage, url: str, secrets: Sequence[str]) -> None:
        self.has_fenced = False
        self._opener: Final = os.urandom(16)
        super().__init__(store, url, secrets)

    def commit(self, changes: Sequence[Change]) -> None:
        try:
            super().commit(changes)
        except StorageLocked:
            self.check()  # It tells another writer from a driver that has repeated the batch.
            raise
        self.has_fenced = True

    def check(self) -> None:
        found = self._store.state() or None
        if found == self._store.expected_state:
            return
        stored = self._record(found)
        expected = self._record(self._store.expected_state)
        if stored.opener == self._opener and stored.revision > expected.revision:
            # This is no success: nothing says that the server has synced the first attempt.
            raise StorageLost(
                "the store holds a batch that it refused, as after a retry by its driver; open it again",
                url=self._url,
            )
        raise self._changed()

    def _changed(self) -> StorageLocked:
        return StorageLocked(
            "the store has changed while this process had it open: another process writes to it, a "
            "delayed write has arrived, or it was restored; stop any other process that uses the "
            "store, and open it again",
            url=self._url,
            is_transient=True,
        )

    def _record(self, blob: bytes | None) -> _ConditionalState:
        return _conditional_codec.decode(blob, url=self._url) if blob else _ConditionalState("")

    def _next_state(self) -> _State:
        return replace(_ConditionalState(**asdict(super()._next_state())), opener=self._opener)

    def _read(self, first: int, last: int) -> dict[int, bytes]:
        found = super()._read(first, last)
        if not self.has_fenced:
            self.check()  # Another writer's truncation would look like corruption.
        return found

    def _write(self, batch: Batch) -> None:
        self._store.write_next(batch)

    def _claim(self) -> None:
        """Write nothing: of two first batches, the store refuses one."""

    def _start_new_store(self) -> None:
        known = {b"", self._opener, self._record(self._store.expected_state).opener}
        try:
            super()._start_new_store()
        except (CorruptEntry, StorageUnavailable) as error:
            # The self-test also fails if it reads what a competing node has written.
            if self._record(self._store.state()).opener not in known:
                raise self._changed() from error
            raise


def open_remote_engine(store: AnyStorage, url: str, secrets: Sequence[str]) -> RemoteStorageEngine:
    """Open a durable store without a ``path``. This writes nothing."""
    engine = ConditionalStorageEngine if is_conditional(store) else RemoteStorageEngine
    return engine(store, url, secrets)


class _BatchBuilder:
    """The changes of one commit, collected for one `Batch`, and the logs as they will be after it."""

    def __init__(self, logs: dict[bytes, _Log], url: str) -> None:
        self.logs = dict(logs)
        #: The previous records of the logs that have changed. None for a new log.
        self.changed: dict[bytes, _Log | None] = {}
        self.records: dict[int, bytes] = {}
        self.delete: list[tuple[int, int]] = []
        self.entries: dict[int, bytes] = {}
        self._url = url

    def apply(self, change: Change) -> None:
        """Add one change."""
        self.changed.setdefault(change.log, self.logs.get(change.log))
        log = self.logs.pop(change.log, None) or self._new_log(change.log)
        if change.drop:
            log = self._keep(log, 1, 0)
        if change.delete_from is not None:
            log = self._keep(log, log.first, change.delete_from - 1)
        if change.delete_below is not None:
            log = self._keep(log, change.delete_below, log.last)
        for first, segment in change.segments:
            log = self._put(log, first, split_segment(first, segment))
        if change.meta is not None:
            log = replace(log, meta=change.meta)
        if log.meta or log.has_entries:
            # The store's own metadata record occupies one additional slot.
            if len(self.logs) > MAX_GROUPS:
                raise StorageFull(f"a Storage holds at most {MAX_GROUPS} logs", url=self._url)
            self.logs[log.key] = log

    def finish(self, state: _State) -> _State:
        """Add the records of the changed logs to the batch, and return the state record with them."""
        inline = [log for log in state.logs if log.key not in self.changed]
        checksum = state.checksum
        for key, old in self.changed.items():
            new = self.logs.get(key)
            if old is not None and old.slot >= _INLINE_SLOTS:
                checksum -= _checksum(_log_codec.encode(old))
                if new is None or new.slot != old.slot:
                    self.delete.append((_RECORDS_START + old.slot, _RECORDS_START + old.slot))
            if new is not None and new.slot >= _INLINE_SLOTS:
                record = self.records[_RECORDS_START + new.slot] = _log_codec.encode(new)
                checksum += _checksum(record)
            elif new is not None:
                inline.append(new)
        return replace(state, logs=tuple(inline), checksum=checksum)

    def entries_by_log(self) -> Iterator[tuple[bytes, int, bytes]]:
        changed = [self.logs[key] for key in self.changed if key in self.logs]
        keys = {log.window: log.key for log in changed if log.has_entries}
        for index, data in self.entries.items():
            yield keys[index // WINDOW], index, data

    def _new_log(self, key: bytes) -> _Log:
        used = {log.slot for log in self.logs.values()}
        return _Log(key, next(slot for slot in count() if slot not in used))

    def _keep(self, log: _Log, first: int, last: int) -> _Log:
        """Delete the entries outside ``first`` to ``last``."""
        first, last = max(first, log.first), min(last, log.last)
        if first > last:
            self._delete(log, log.first, log.last)
            return _Log(log.key, log.slot, log.meta)
        self._delete(log, log.first, first - 1)
        self._delete(log, last + 1, log.last)
        return replace(log, first=first, last=last)

    def _delete(self, log: _Log, first: int, last: int) -> None:
        if first <= last:
            first, last = first + log.offset, last + log.offset
            self.delete.append((first, last))
            # The store deletes before it inserts, so entries that an earlier change added are
            # dropped here.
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
