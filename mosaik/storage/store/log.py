"""`EngineLog`: the implementation of `GroupLog` for an `EngineStore`."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Generic, Protocol, TypeVar

from mosaik.errors import CorruptEntry
from mosaik.primitives.entry import Corruption, Entry
from mosaik.primitives.hard_state import HardState, LogId, SnapshotRef, WriteBatch
from mosaik.primitives.position import Cursor, IndexRange
from mosaik.primitives.run import Entries
from mosaik.storage.contract import LogIdentity, Store
from mosaik.storage.store.format import segments
from mosaik.storage.store.state import LogSlot, term_at

C = TypeVar("C")


class LogHost(Store, Protocol):
    """What an `EngineLog` needs from its store beyond the `Store` contract."""

    @property
    def url(self) -> str:
        """The store's URL, for messages."""
        ...

    def reading(self, slot: LogSlot) -> AbstractContextManager[segments.ReadSegments]:
        """Lock the engine and yield a reader of one log's segments."""
        ...

    def delete_log(self, slot: LogSlot) -> None:
        """See `GroupLog.delete`."""
        ...


class EngineLog(Generic[C]):
    """A handle of one log, returned by `EngineStore.log`. `GroupLog` documents its members."""

    def __init__(
        self,
        store: LogHost,
        slot: LogSlot,
        decode: Callable[[bytes], C] | None,
    ) -> None:
        self._store = store
        self.slot = slot
        self._decode = decode

    @property
    def store(self) -> LogHost:
        return self._store

    @property
    def identity(self) -> LogIdentity:
        return self.slot.identity

    @property
    def hard_state(self) -> HardState:
        return self.slot.state.hard_state

    @property
    def last_pruned(self) -> LogId:
        return self.slot.state.last_pruned

    @property
    def last_id(self) -> LogId:
        return self.slot.state.last_id

    @property
    def term_starts(self) -> Sequence[tuple[int, int]]:
        return self.slot.state.term_starts

    @property
    def snapshot(self) -> SnapshotRef | None:
        return self.slot.state.snapshot

    @property
    def suspect(self) -> IndexRange | None:
        return self.slot.state.suspect

    @property
    def suspect_term(self) -> int:
        state = self.slot.state
        return state.suspect_term if state.suspect is not None else 0

    def available(self) -> IndexRange:
        state = self.slot.state
        return IndexRange(state.last_pruned.index, state.last_id.index)

    def last(self) -> Cursor:
        return self.slot.state.last_id.cursor

    def term_at(self, index: int) -> int | None:
        return term_at(self.slot.state, index)

    def get(self, index: int) -> Entry[C] | None:
        return next(iter(self.get_range(index, index)), None)

    def get_range(self, first: int, last: int, *, limit: int | None = None) -> Sequence[Entry[C]]:
        with self._store.reading(self.slot) as read:
            state = self.slot.state
            first = max(first, state.last_pruned.index + 1)
            last = min(last, state.last_id.index)
            runs = segments.read_runs(read, first, last, sys.maxsize if limit is None else limit)
            try:
                return Entries(list(runs), self._decode)
            except Corruption as corruption:
                raise CorruptEntry(
                    corruption.index, corruption.reason, url=self._store.url
                ) from corruption

    def write(self, batch: WriteBatch[C]) -> None:
        self._store.commit([(self, batch)])

    def append(self, entries: Sequence[Entry[C]]) -> None:
        self.write(WriteBatch(entries=entries))

    def truncate(self, at: int) -> None:
        self.write(WriteBatch(truncate_from=at))

    def prune_prefix(self, up_to: int) -> None:
        self.write(WriteBatch(prune_to=up_to))

    def reset_to(self, last_pruned: LogId) -> None:
        self.write(WriteBatch(reset_to=last_pruned))

    def delete(self) -> None:
        self._store.delete_log(self.slot)

    def __repr__(self) -> str:
        identity, state = self.slot.identity, self.slot.state
        return (
            f"EngineLog({identity.group[:5].hex()} {self.available()} "
            f"term {state.hard_state.term}, {self._store.url})"
        )
