"""Access to a RocksDB store in the old format of mosaik 0.14.

A block of entries is under the key ``r ‖ log ‖ big-endian first index``, and a log's metadata under ``m ‖
log``.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from mosaik.storage.adapter.format_3 import MAX_INDEX, OldTables
from mosaik.storage.backends.rocksdb.database import (
    NEW_KEYS,
    NEW_STAMP,
    OLD_KEYS,
    OLD_STAMP,
    STAMP_KEY,
    RocksDatabase,
    index_of,
    key_ranges,
)
from mosaik.storage.engine import Change


class RocksOldTables(OldTables):
    """Reads and writes RocksDB's keys of the old format, and has the steps to convert between formats."""

    def __init__(self, database: RocksDatabase) -> None:
        self._db: Final = database

    def metas(self) -> dict[bytes, bytes]:
        return {key[1:]: meta for key, meta in self._db.scan(b"m", b"n")}

    def segments(self, log: bytes, first: int, last: int, limit: int) -> list[tuple[int, bytes]]:
        prefix = b"r" + log

        def read(iterator: Any) -> list[tuple[int, bytes]]:
            found: list[tuple[int, bytes]] = []
            size = 0
            iterator.seek_for_prev(_key(log, first))
            if not (iterator.valid() and iterator.key().startswith(prefix)):
                iterator.seek(_key(log, first))
            while iterator.valid() and (key := iterator.key()).startswith(prefix):
                if found and (index_of(key) > last or size >= limit):
                    break
                found.append((index_of(key), iterator.value()))
                size += len(found[-1][1])
                iterator.next()
            return found

        return self._db.with_iterator(read)

    def log_after(self, log: bytes) -> bytes | None:
        found = self._db.scan(_end(log) if log else b"r", OLD_KEYS[1], 0)
        return found[0][0][1:-8] if found else None

    def new_values(self, first: int, limit: int) -> list[tuple[int, bytes]]:
        for start, stop in key_ranges(first, MAX_INDEX):
            if found := self._db.scan(start, stop, limit):
                return [(index_of(key), data) for key, data in found]
        return []

    def commit(self, changes: Sequence[Change]) -> None:
        def fill(writes: Any) -> None:
            for change in changes:
                log = change.log
                if change.drop:
                    writes.delete_range(_key(log, 0), _end(log))
                if change.delete_from is not None:
                    writes.delete_range(_key(log, change.delete_from), _end(log))
                if change.delete_below:
                    writes.delete_range(_key(log, 0), _key(log, change.delete_below))
                for first, blob in change.segments:
                    writes.put(_key(log, first), blob)
                if change.meta:
                    writes.put(b"m" + log, change.meta)
                elif change.meta is not None:
                    writes.delete(b"m" + log)

        self._db.transact(fill, changes)
        for change in changes:
            if change.drop or change.delete_below:
                stop = (
                    _end(change.log) if change.drop else _key(change.log, change.delete_below or 0)
                )
                self._db.reclaimer.request(_key(change.log, 0), stop)

    @property
    def _copy(self) -> tuple[bytes, bytes]:
        return NEW_KEYS if self._db.is_old else OLD_KEYS

    def has_copy(self) -> bool:
        return bool(self._db.scan(*self._copy, 0))

    def create_copy(self) -> None:
        """Do nothing, because RocksDB has no tables."""

    def discard_copy(self) -> None:
        self._db.transact(lambda writes: writes.delete_range(*self._copy))
        self._db.reclaimer.request(*self._copy)
        self._db.reclaimer.wait()  # The next copy needs that space.

    def switch(self, metas: Mapping[bytes, bytes]) -> None:
        original, stamp = (OLD_KEYS, NEW_STAMP) if self._db.is_old else (NEW_KEYS, OLD_STAMP)

        def fill(writes: Any) -> None:
            writes.delete_range(*original)
            for log, meta in metas.items():
                writes.put(b"m" + log, meta)
            writes.put(STAMP_KEY, stamp)

        self._db.transact(fill)
        self._db.reclaimer.request(*original)  # Unlike a rewrite, this needs almost no room.


def _key(log: bytes, index: int) -> bytes:
    return b"r" + log + min(index, (1 << 64) - 1).to_bytes(8)


def _end(log: bytes) -> bytes:
    """Return a key that sorts directly after the keys of all entries of the log."""
    return b"r" + log + b"\xff" * 9
