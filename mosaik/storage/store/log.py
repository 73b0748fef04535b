"""One log in an environment, typed by its commands: reads, and one-line writes."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar

from mosaik.errors import CorruptEntry
from mosaik.primitives.entry import Corruption, Entry
from mosaik.primitives.hard_state import HardState, LogId, SnapshotRef, WriteBatch
from mosaik.primitives.position import Cursor, IndexRange
from mosaik.storage.contract import LogIdentity
from mosaik.storage.store.format import segments
from mosaik.storage.store.state import LogState, term_at

if TYPE_CHECKING:
    from mosaik.storage.store.store import EngineStore

__all__ = ["EngineLog", "LogSlot", "InspectedLog"]

C = TypeVar("C")


class LogSlot:
    """A log's place in an environment; what every `EngineLog` of it shares.

    Attributes:
        identity: whose log it is.
        state: as of the last commit.
        deleted: the log was forgotten; its handles are of no more use.
        view: for looking only; it takes no batch.
        released: the group that opened the log last has stopped.
    """

    __slots__ = ("identity", "released", "deleted", "state", "view")

    def __init__(self, identity: LogIdentity, state: LogState, *, view: bool = False) -> None:
        self.identity = identity
        self.state = state
        self.deleted = False
        self.released = False
        self.view = view


class InspectedLog(NamedTuple):
    """A log that was not opened, but looked at.

    Attributes:
        log: as far as its end is good.
        mark: what the watermark says was acknowledged; all zero when it says nothing.
        error: why the log's end cannot be read at all; None when it can.
        loss: what else was acknowledged and is missing, such as a vote; empty when nothing is.
        repair_end: that is entries alone, which a leader is to supply: the last one that lies there, readable or
            not; else 0.
    """

    log: EngineLog[Any]
    mark: LogId
    error: CorruptEntry | None
    loss: str
    repair_end: int


class EngineLog(Generic[C]):
    """Implements `GroupLog` over an engine. Made by `EngineStore.log`."""

    def __init__(
        self,
        store: EngineStore,
        slot: LogSlot,
        decode: Callable[[bytes], C] | None,
    ) -> None:
        self._store = store
        self.slot = slot
        self._decode = decode

    @property
    def store(self) -> EngineStore:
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

    def get_range(self, first: int, last: int, *, limit: int | None = None) -> list[Entry[C]]:
        with self._store.reading(self.slot) as read:
            state = self.slot.state
            first = max(first, state.last_pruned.index + 1)
            last = min(last, state.last_id.index)
            found: Iterator[Entry[Any]] = segments.read(
                read, first, last, sys.maxsize if limit is None else limit, self._decode
            )
            try:
                return list(found)
            except Corruption as damage:
                raise CorruptEntry(damage.index, damage.reason, url=self._store.url) from damage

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
