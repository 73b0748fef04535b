"""The plain layout of a `LogStore`: each entry is a segment of its own, under reserved log keys.

A `Storage` has one index space, in which mosaik gives each group a window. A backend can delete only a
prefix or a suffix of a log. So each window is a log, and mosaik's own deletions never fall in the middle.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final, TypeAlias

from mosaik.storage.adapter.engine import WINDOW
from mosaik.storage.engine import Change
from mosaik.storage.framework.ownership import ADAPTED_PREFIX
from mosaik.storage.protocol import Batch

#: The log whose meta is the state record.
STATE_KEY: Final = ADAPTED_PREFIX + b"\xff" * 8
_NO_LIMIT: Final = 1 << 62

#: `LogStore.backend_segments`.
Segments: TypeAlias = Callable[[bytes, int, int, int], list[tuple[int, bytes]]]


def read_entries(segments: Segments, first: int, last: int) -> list[tuple[int, bytes]]:
    """Return the ``(index, data)`` pairs from ``first`` to ``last``, both included, in order."""
    return [
        (index, data)
        for log, start, end in _windows(first, last)
        for index, data in segments(log, start, end, _NO_LIMIT)
        if start <= index <= end
    ]


def changes_of(segments: Segments, batch: Batch[Any]) -> list[Change]:
    """Return the transaction that applies a batch."""
    deletions = [
        _deletion(segments, batch, log, start, end)
        for first, last in batch.delete
        for log, start, end in _windows(first, last)
    ]
    entries: dict[bytes, list[tuple[int, bytes]]] = {}
    for index, data in batch.entries:
        entries.setdefault(_log_of(index // WINDOW), []).append((index, data))
    puts = [Change(log=log, segments=each) for log, each in entries.items()]
    return [*deletions, *puts, Change(log=STATE_KEY, meta=batch.state)]


def _deletion(segments: Segments, batch: Batch[Any], log: bytes, first: int, last: int) -> Change:
    """Return the change that deletes a range. The entries after one in the middle are written again."""
    if all(index >= first for index, _ in segments(log, 0, 0, 1)):
        return Change(log=log, delete_below=last + 1)
    rest = [
        (index, data)
        for index, data in segments(log, last, last | (WINDOW - 1), _NO_LIMIT)
        if index > last and not any(start <= index <= end for start, end in batch.delete)
    ]
    return Change(log=log, delete_from=first, segments=rest)


def _log_of(window: int) -> bytes:
    return ADAPTED_PREFIX + window.to_bytes(8, "big")


def _windows(first: int, last: int) -> Iterator[tuple[bytes, int, int]]:
    """Split a range into ``(log, first, last)`` for each window."""
    for window in range(first // WINDOW, last // WINDOW + 1):
        yield _log_of(window), max(first, window * WINDOW), min(last, (window + 1) * WINDOW - 1)
