"""Access to a built-in store whose files have the old format of mosaik 0.13 and 0.14, until it is converted.

Theory of operation
-------------------
These files hold what an `Engine` holds: segments by log and first index, and a meta for each log. They were
filled in one of two ways:

- A URL, an object or a subclass stored the logs themselves. There is no state record, so the five methods
  cannot serve such files, and the adapter uses `Format3` in their place.
- A wrapper, or a subclass that overrides ``read`` or ``state``, stored its *values*, which may be bytes of
  its own. Each is a segment, each window is a log with a reserved key, and the state record is a meta.
  `Format3` serves the five methods from these, so that the wrapper still sees its data.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from mosaik.errors import StorageMismatch
from mosaik.storage.adapter.database import Database
from mosaik.storage.adapter.state_record import WINDOW
from mosaik.storage.engine import Change
from mosaik.storage.protocol import Batch

#: The start of the log keys under which a wrapper's values are kept.
_WINDOW_PREFIX: Final = b"mosaik.storage.Storage\0\0"
#: The log whose meta is a wrapper's state record.
STATE_KEY: Final = _WINDOW_PREFIX + b"\xff" * 8
MAX_INDEX: Final = (1 << 63) - 1
_NO_LIMIT: Final = 1 << 62


class OldTables(ABC):
    """One backend's access to the tables of the old format, and its steps to convert between formats.

    A conversion fills a *copy*, which is the set of tables that is not in use: the new tables during an
    upgrade, and the old ones during a downgrade.
    """

    @abstractmethod
    def metas(self) -> dict[bytes, bytes]:
        """Return the encoded metadata of each log, by the log's key."""

    @abstractmethod
    def segments(self, log: bytes, first: int, last: int, limit: int) -> list[tuple[int, bytes]]:
        """Return the blocks of entries that may hold ``first`` to ``last``; see `Engine.segments`."""

    @abstractmethod
    def log_after(self, log: bytes) -> bytes | None:
        """Return the smallest key after ``log`` of a log that has stored entries, or None."""

    @abstractmethod
    def commit(self, changes: Sequence[Change]) -> None:
        """Apply the changes to the old tables in one synced transaction; see `Engine.commit`."""

    @abstractmethod
    def new_values(self, first: int, limit: int) -> list[tuple[int, bytes]]:
        """Return about ``limit`` bytes of ``(index, data)`` from the new tables, from index ``first`` on."""

    @abstractmethod
    def has_copy(self) -> bool:
        """Return True if an unfinished format conversion has left tables or data behind."""

    @abstractmethod
    def create_copy(self) -> None:
        """Create the empty tables into which a format conversion copies the data."""

    @abstractmethod
    def discard_copy(self) -> None:
        """Durably delete the tables that an unfinished format conversion has filled."""

    @abstractmethod
    def switch(self, metas: Mapping[bytes, bytes]) -> None:
        """Finish a conversion: in one transaction, switch to the copied tables and delete the original.

        In a downgrade, ``metas`` has the logs' metadata. It is written only now, because mosaik 0.14 would
        take an unfinished copy that has metadata for the store itself.
        """


def changes_of_values(values: Sequence[tuple[int, bytes]]) -> list[Change]:
    """Return the changes that store the ``(index, data)`` pairs of a `Batch` in the old tables."""
    by_log: dict[bytes, list[tuple[int, bytes]]] = {}
    for index, data in values:
        by_log.setdefault(_log_of(index // WINDOW), []).append((index, data))
    return [Change(log=log, segments=each) for log, each in by_log.items()]


class Format3:
    """Reads and writes a database in the old format, with the methods of `Engine` and of `Storage`."""

    def __init__(self, database: Database[Any], tables: OldTables) -> None:
        self._database: Final = database
        self._tables: Final = tables
        self.metas: Final = tables.metas()

    @property
    def is_empty(self) -> bool:
        return not self.metas

    @property
    def has_logs(self) -> bool:
        """True if mosaik wrote the logs directly, and not through a custom store that wraps this one."""
        return bool(self.metas) and STATE_KEY not in self.metas

    def all_logs(self) -> list[bytes]:
        """Return the keys of the logs that have metadata or entries."""
        found, log = dict.fromkeys(self.metas), self._tables.log_after(b"")
        while log is not None:
            found[log] = None
            log = self._tables.log_after(log)
        return sorted(found)

    def logs(self) -> list[bytes]:
        return list(self.metas)

    def meta(self, log: bytes) -> bytes | None:
        return self.metas.get(log)

    def segments(self, log: bytes, first: int, last: int, limit: int) -> list[tuple[int, bytes]]:
        return self._tables.segments(log, min(first, MAX_INDEX), last, limit)

    def last_segment(self, log: bytes) -> tuple[int, bytes] | None:
        return next(iter(self.segments(log, MAX_INDEX, MAX_INDEX, 1)), None)

    def commit(self, changes: Sequence[Change]) -> None:
        self._tables.commit(changes)
        for change in changes:
            if change.meta:
                self.metas[change.log] = change.meta
            elif change.meta is not None:
                self.metas.pop(change.log, None)

    def state(self) -> bytes | None:
        self._require_values()
        return self.metas.get(STATE_KEY)

    def read(self, first: int, last: int) -> list[tuple[int, bytes]]:
        self._require_values()
        return [
            (index, data)
            for log, start, end in _windows(first, last)
            for index, data in self.segments(log, start, end, _NO_LIMIT)
            if start <= index <= end
        ]

    def write(self, batch: Batch[Any]) -> None:
        self._require_values()
        deletions = [
            self._deletion(batch, *window)
            for first, last in batch.delete
            for window in _windows(first, last)
        ]
        state = Change(log=STATE_KEY, meta=batch.state)
        self.commit([*deletions, *changes_of_values(batch.entries), state])

    def rewrite(self) -> None:
        self._database.rewrite()

    def _deletion(self, batch: Batch[Any], log: bytes, first: int, last: int) -> Change:
        """Return the change that deletes the indexes from ``first`` to ``last``.

        A `Change` can delete only a prefix or a suffix. For a range in the middle, it therefore deletes the
        suffix, and writes the later values again.
        """
        if all(index >= first for index, _ in self.segments(log, 0, 0, 1)):
            return Change(log=log, delete_below=last + 1)
        rest = [
            (index, data)
            for index, data in self.segments(log, last, last | (WINDOW - 1), _NO_LIMIT)
            if index > last and not any(start <= index <= end for start, end in batch.delete)
        ]
        return Change(log=log, delete_from=first, segments=rest)

    def _require_values(self) -> None:
        if self.has_logs:
            raise StorageMismatch(
                "this store still has the format of mosaik 0.14, which its own methods cannot read; "
                "start its node once with this URL or the plain class, which converts it",
                url=self._database.url,
            )


def _log_of(window: int) -> bytes:
    return _WINDOW_PREFIX + window.to_bytes(8)


def _windows(first: int, last: int) -> Iterator[tuple[bytes, int, int]]:
    """Split a range of store indexes at each multiple of `WINDOW`, and yield ``(log key, first, last)``.

    The old format keeps each such part under a log key of its own.
    """
    for window in range(first // WINDOW, last // WINDOW + 1):
        yield _log_of(window), max(first, window * WINDOW), min(last, (window + 1) * WINDOW - 1)
