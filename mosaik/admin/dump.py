"""Reads the entries of a stopped node's log, continuing past corrupt ones."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from mosaik.primitives.entry import Entry
from mosaik.storage.contract import Store
from mosaik.storage.offline import as_engine_store
from mosaik.storage.store.maintenance import (
    inspect_log,
    survey_logs,
)
from mosaik.storage.store.verify import Finding, read_past_corruption

__all__ = ["dump_log", "list_groups"]


def list_groups(store: Store) -> list[bytes]:
    """Return the ids of the groups that have a log in a store, including corrupt logs."""
    return [group for group, _ in survey_logs(as_engine_store(store))]


def dump_log(
    store: Store, group: bytes, first: int | None = None, last: int | None = None
) -> Iterator[Entry[Any] | Finding]:
    """Yield a log's entries in order, with a `Finding` in place of those that are corrupt or missing.

    Args:
        store: A store that was opened with `mosaik.storage.offline.open_offline`.
        group: The group id.
        first: The first index to read. Defaults to the start of the log.
        last: The last index to read. Defaults to the end of the log.
    """
    inspected = inspect_log(as_engine_store(store), group)
    log, watermark = inspected.log, inspected.mark.index
    start = max(first or 1, log.last_pruned.index + 1)
    end = log.last_id.index if last is None else min(last, log.last_id.index)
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
