"""Reads the entries of a stopped node's log, continuing past corrupt ones."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from mosaik.primitives.entry import Entry
from mosaik.storage.store.maintenance import (
    inspect_log,
    survey_logs,
)
from mosaik.storage.store.pool import Store
from mosaik.storage.store.verify import Finding, read_past_corruption


class PrunedRange(NamedTuple):
    """The first and last index of pruned entries, and the name of the log's snapshot, if it has one."""

    first: int
    last: int
    snapshot: str | None

    def __str__(self) -> str:
        replacement = f"snapshot {self.snapshot} replaces them" if self.snapshot else "no snapshot"
        return f"entries {self.first} to {self.last} are pruned; {replacement}"


def list_groups(store: Store) -> list[bytes]:
    """Return the ids of the groups that have a log in a store, including corrupt logs."""
    return [group for group, _ in survey_logs(store.shared)]


def dump_log(
    store: Store, group: bytes, first: int | None = None, last: int | None = None
) -> Iterator[Entry[Any] | Finding | PrunedRange]:
    """Yield a log's entries in order, with a `Finding` in place of those that are corrupt or missing.

    If the range begins with pruned entries, a `PrunedRange` comes first.

    Args:
        store: A store that was opened with `mosaik.storage.offline.open_offline`.
        group: The group id.
        first: The first index to read. Defaults to the start of the log.
        last: The last index to read. Defaults to the end of the log.
    """
    inspected = inspect_log(store.shared, group)
    log, watermark = inspected.log, inspected.mark.index
    start = max(first or 1, log.last_pruned.index + 1)
    end = log.last_id.index if last is None else min(last, log.last_id.index)
    pruned = log.last_pruned.index if last is None else min(last, log.last_pruned.index)
    if (first or 1) <= pruned:
        yield PrunedRange(first or 1, pruned, log.snapshot.name if log.snapshot else None)
    for item in read_past_corruption(log, start, end):
        if isinstance(item, Finding):
            yield item
        else:
            yield from item
    first_missing = max(start, log.last_id.index + 1)
    acknowledged = watermark if last is None else min(last, watermark)
    if inspected.error is not None:
        yield Finding(0, 0, f"cannot read the end of the log: {inspected.error.reason}")
    elif first_missing <= acknowledged:
        yield Finding(first_missing, acknowledged, "acknowledged, but missing or corrupt")
    if inspected.loss:
        yield Finding(0, 0, inspected.loss)
