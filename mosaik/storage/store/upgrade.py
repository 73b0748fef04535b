"""Conversion of a store to the current format; see `mosaik.admin.upgrade`.

Theory of operation
-------------------
Every segment of format 1 is also a valid segment of format 2. The conversion therefore has two
steps, and the store is usable wherever a crash interrupts them:

1. `raise_format` rewrites the store's own record. From then on older releases refuse the store.
2. `repack_log` replaces each segment with one that holds the same entries in runs.

A segment keeps its key, and an entry its checksum, so no log's record or mark changes. A segment
is replaced only if all of it passes verification and the new one is smaller. Repeating the second
step thus writes only what an interrupted conversion has left.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from mosaik.primitives.entry import Corruption
from mosaik.storage.engine import Change
from mosaik.storage.store.format.metadata import FORMAT, STORE_KEY, store_record
from mosaik.storage.store.format.segments import all_segments, repack
from mosaik.storage.store.store import EngineStore

__all__ = ["Repacked", "raise_format", "repack_log"]


class Repacked(NamedTuple):
    """The outcome of one transaction of `repack_log`.

    Attributes:
        reached: The last index that has been handled.
        converted: The number of entries in the segments that were replaced.
        corruption: The first error of each segment that was left as it is because it is corrupt.
    """

    reached: int
    converted: int
    corruption: list[Corruption]


def raise_format(store: EngineStore) -> None:
    """Record that the store has the current format, if it has an older one."""
    with store.exclusive() as engine:
        if store.record.format < FORMAT:
            record = replace(store.record, format=FORMAT)
            store.transact(engine, [Change(log=STORE_KEY, meta=store_record.encode(record))])
            store.record = record


def repack_log(store: EngineStore, group: bytes) -> Iterator[Repacked]:
    """Store a closed log's entries as runs, in transactions of about a megabyte.

    Call `raise_format` first. The store is locked until the iteration ends.

    Raises:
        StorageLocked: The log is open.
        StorageFull: There is no space for a transaction. The earlier ones remain.
    """
    assert store.record.has_runs, "an older release must never be shown a run"
    with store.exclusive(group) as engine, store.translate_errors():
        for stored in all_segments(store.catalog.segments(group)):
            replacements: list[tuple[int, bytes]] = []
            corruption: list[Corruption] = []
            reached = converted = 0
            for first, blob in stored:
                try:
                    segment = repack(first, blob)
                except Corruption as error:
                    corruption.append(error)
                    continue
                reached = segment.last
                if len(segment.blob) < len(blob):
                    replacements.append((first, segment.blob))
                    converted += segment.last - first + 1
            if replacements:
                store.transact(engine, [Change(log=group, segments=replacements)])
            yield Repacked(reached, converted, corruption)
