"""The applier's source of committed entries: the core's memory, or else the store."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from mosaik.consensus import Consensus
from mosaik.errors import CorruptEntry, StorageError
from mosaik.groups.runtime.log.io import LogIO
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import WriteBatch


class LogSource:
    """The `EntrySource` of one core and its open log.

    Args:
        core: The consensus core.
        log_io: Its log.
        on_error: Called when the store lacks a committed entry that was not pruned.
    """

    def __init__(
        self, core: Consensus, log_io: LogIO, on_error: Callable[[StorageError], None]
    ) -> None:
        self._core = core
        self._log = log_io
        self._on_error = on_error
        #: The entries up to this index are pruned, or a write that prunes them has been started.
        self._pruning_index = core.view.pruned_index

    def on_write(self, batch: WriteBatch[Any]) -> None:
        """Note which entries a write is about to prune."""
        if batch.reset_to is not None:
            self._pruning_index = batch.reset_to.index
        if batch.prune_to is not None:
            self._pruning_index = max(self._pruning_index, batch.prune_to)

    def entries(self, first: int, last: int) -> Sequence[Entry[Any]] | None:
        """Return entries from the core's memory, or None if some of them are not there."""
        return self._core.entries(first, last)

    def fetch(
        self, first: int, last: int, limit: int, done: Callable[[Sequence[Entry[Any]]], None]
    ) -> None:
        """Read up to ``limit`` bytes of entries from the store. ``done`` gets none if they are pruned."""

        def on_entries(entries: Sequence[Entry[Any]]) -> None:
            if entries and entries[0].index == first:
                done(entries)
            elif first <= self._pruning_index:
                done([])  # A snapshot replaces them.
            else:
                self._on_error(
                    CorruptEntry(first, "the entry is committed but missing from the store")
                )

        if first <= self._pruning_index:
            done([])
        else:
            self._log.read(first, last, limit, on_entries)
