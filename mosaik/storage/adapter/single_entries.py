"""The layout of logs in a `Storage` that keeps each entry as its own value, which is the default.

Theory of operation
-------------------
*Entries.* A segment is split into its entries, and each entry is read back as a segment of its own.

*Records.* Each log has a record with its metadata, its window, and its first and last index, so the
store needs no query but a range read. The records of the store itself and of its first group are in
the state record, which every batch rewrites. Any other is stored as an entry, at an index above all
windows, and is written only when its log changes. The state record has the sum of their checksums,
which reveals one that is missing or stale.

*Missing entries.* An index that a record lists and the store does not return is presented as an empty
segment. The framework then reports or repairs it like any other corrupt entry; it never sees a log
that is merely shorter.
"""

from collections.abc import Iterator, Sequence
from itertools import count
from typing import Final

from msgspec.structs import replace

from mosaik.errors import CorruptEntry, StorageFull
from mosaik.storage.adapter.search import Read
from mosaik.storage.adapter.state_record import (
    RECORDS_START,
    WINDOW,
    LogRecord,
    State,
    record_checksum,
    state_codec,
)
from mosaik.storage.engine import Change, TooManyLogs
from mosaik.storage.framework.format.metadata import MetadataCodec
from mosaik.storage.framework.format.segments import segment_of_entry, split_segment
from mosaik.storage.protocol import Batch

#: Opening a store reads the records of all its logs.
#: Limit: The logs of your own store that is not packed
#: Value: {MAX_GROUPS}
#: Beyond it: `StorageMismatch` for a further log
#: Remedy: Use another store, or [pack this one](docs/reference/custom-stores.md#packed-stores).
MAX_GROUPS: Final = 1024
#: The records in this many slots are part of the state record.
_INLINE_SLOTS: Final = 2
#: The maximum number of entries requested in one call of `Storage.read`.
_MAX_READ: Final = 4096

_log_codec: Final = MetadataCodec(LogRecord, "log")


class SingleEntries:
    """A view of all logs in a store, which reads their entries and plans their commits.

    It is immutable: each commit makes a new instance.
    """

    def __init__(self, read: Read, url: str, records: dict[bytes, LogRecord]) -> None:
        self._read: Final = read
        self._url: Final = url
        self._records: Final = records

    @classmethod
    def load(cls, read: Read, url: str, state: State) -> SingleEntries:
        """Load the description of each log, from ``state`` and from the values at reserved store indexes."""
        logs = list(state.logs)
        if state.checksum:
            records = read(RECORDS_START, RECORDS_START + MAX_GROUPS).values()
            if sum(map(record_checksum, records)) != state.checksum:
                reason = "the record of a log is missing, corrupt or older than the state record"
                raise CorruptEntry(0, reason, url=url)
            logs += [_log_codec.decode(each, url=url) for each in records]
        return cls(read, url, {log.key: log for log in logs})

    @property
    def is_empty(self) -> bool:
        return not self._records

    def logs(self) -> list[bytes]:
        return [key for key, log in self._records.items() if log.meta]

    def meta(self, log: bytes) -> bytes | None:
        return self._records.get(log, LogRecord(log)).meta or None

    def segments(self, log: bytes, first: int, last: int, limit: int) -> list[tuple[int, bytes]]:
        record = self._records.get(log)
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
        last = self._records.get(log, LogRecord(log)).last
        return next(iter(self.segments(log, last, last, 1)), None)

    def plan(self, changes: Sequence[Change], state: State) -> tuple[Batch, State, SingleEntries]:
        """Return the `Batch` that commits the changes, and the `State` and the view of the logs after it."""
        builder = _BatchBuilder(self._records, self._url)
        for change in changes:
            builder.apply(change)
        state = builder.finish(state)
        entries = [*builder.entries.items(), *builder.records.items()]
        batch: Batch = Batch(
            delete=builder.delete, entries=entries, state=state_codec.encode(state)
        )
        return batch, state, SingleEntries(self._read, self._url, builder.logs)

    def sealed_entries(
        self, values: Sequence[tuple[int, bytes]]
    ) -> Iterator[tuple[bytes, int, bytes]]:
        """Yield the log key, the store index and the encoded bytes of each entry in `Batch.entries`."""
        keys = {log.window: log.key for log in self._records.values() if log.has_entries}
        for index, data in values:
            if index < RECORDS_START:
                yield keys[index // WINDOW], index, data


class _BatchBuilder:
    """Collects the changes of one commit for one `Batch`, and tracks each log's new `LogRecord`."""

    def __init__(self, logs: dict[bytes, LogRecord], url: str) -> None:
        self.logs = dict(logs)
        #: The previous records of the logs that have changed. None for a new log.
        self.changed: dict[bytes, LogRecord | None] = {}
        self.records: dict[int, bytes] = {}
        self.delete: list[tuple[int, int]] = []
        self.entries: dict[int, bytes] = {}
        self._url = url

    def apply(self, change: Change) -> None:
        """Add the deletions and writes of one log's `Change` to the batch."""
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
                raise TooManyLogs.at(MAX_GROUPS, self._url)
            self.logs[log.key] = log

    def finish(self, state: State) -> State:
        """Add the `LogRecord` of each changed log to the batch, and return the updated ``state``.

        The first records are kept within ``state``. The others are stored as entries, and ``state`` has their
        checksum.
        """
        inline = [log for log in state.logs if log.key not in self.changed]
        checksum = state.checksum
        for key, old in self.changed.items():
            new = self.logs.get(key)
            if old is not None and old.slot >= _INLINE_SLOTS:
                checksum -= record_checksum(_log_codec.encode(old))
                if new is None or new.slot != old.slot:
                    self.delete.append((RECORDS_START + old.slot, RECORDS_START + old.slot))
            if new is not None and new.slot >= _INLINE_SLOTS:
                record = self.records[RECORDS_START + new.slot] = _log_codec.encode(new)
                checksum += record_checksum(record)
            elif new is not None:
                inline.append(new)
        return replace(state, logs=tuple(inline), checksum=checksum)

    def _new_log(self, key: bytes) -> LogRecord:
        used = {log.slot for log in self.logs.values()}
        return LogRecord(key, next(slot for slot in count() if slot not in used))

    def _keep(self, log: LogRecord, first: int, last: int) -> LogRecord:
        """Delete the entries outside ``first`` to ``last``."""
        first, last = max(first, log.first), min(last, log.last)
        if first > last:
            self._delete(log, log.first, log.last)
            return LogRecord(log.key, log.slot, log.meta)
        self._delete(log, log.first, first - 1)
        self._delete(log, last + 1, log.last)
        return replace(log, first=first, last=last)

    def _delete(self, log: LogRecord, first: int, last: int) -> None:
        if first <= last:
            first, last = first + log.offset, last + log.offset
            self.delete.append((first, last))
            # The store deletes before it inserts, so entries that an earlier change added are
            # dropped here.
            self.entries = {i: data for i, data in self.entries.items() if not first <= i <= last}

    def _put(self, log: LogRecord, first: int, entries: list[bytes]) -> LogRecord:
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
