"""What a store says of its logs before they are opened: the engine's records, and the watermark's marks."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec.structs import replace

from mosaik.errors import CorruptEntry, StorageFull
from mosaik.primitives.entry import Corruption, Entry
from mosaik.primitives.ids import short
from mosaik.primitives.position import MAX_COUNT
from mosaik.storage.contract import LogIdentity
from mosaik.storage.engine import Change, Engine
from mosaik.storage.store.crash_recovery import (
    continues,
    describe_stale_record,
    has_other_voters,
    is_damaged,
    last_stored_index,
    rebuild_term_starts,
    recover,
    unrecovered,
)
from mosaik.storage.store.format.metadata import STORE_KEY, LogRecord, log_record
from mosaik.storage.store.format.segments import ReadSegments, find, read
from mosaik.storage.store.format.watermark import MAX_LOGS, Mark, Watermark
from mosaik.storage.store.log import LogSlot
from mosaik.storage.store.ownership import check_components, is_former_identity, is_unused
from mosaik.storage.store.repair import splice
from mosaik.storage.store.state import LogState

__all__ = ["Catalog", "noted"]


class Catalog:
    """The logs of one store.

    Args:
        engine: is read and not written.
        watermark: the store's, if it has files.
        url: for messages.
    """

    def __init__(self, engine: Engine, watermark: Watermark | None, url: str) -> None:
        self._engine = engine
        self._watermark = watermark
        self._url = url

    def groups(self) -> list[bytes]:
        """The logs that are there, and those of which only the watermark still knows."""
        held = [key for key in self._engine.logs() if key != STORE_KEY]
        marked = self._watermark.logs if self._watermark is not None else []
        return [*held, *sorted(key for key in {*marked} - {*held} if self.mark(key) != Mark())]

    def mark(self, group: bytes) -> Mark:
        """What of a log was acknowledged; nothing where there is no watermark."""
        return self._watermark.mark(group) if self._watermark is not None else Mark()

    def find(self, group: bytes) -> LogRecord | None:
        """A log's record; None for one that was never made.

        Raises:
            CorruptEntry: it is damaged, or the engine has lost it.
        """
        meta = self._engine.meta(group)
        if meta is not None:
            return log_record.decode(meta, url=self._url)
        if self.mark(group) != Mark():
            raise CorruptEntry(
                0,
                "the log is gone, with all that was acknowledged; "
                f"`mosaik log reset --group {short(group)}` lets this node join anew",
                url=self._url,
            )
        return None

    def get(self, group: bytes) -> LogRecord:
        """The record of a log that is there.

        Raises:
            CorruptEntry: it is not, or it is damaged.
        """
        return self.find(group) or log_record.decode(b"", url=self._url)

    def identity(self, group: bytes) -> LogIdentity:
        """Whose log it is; see `get`. Whoever asks may mean another one, so an error names the group."""
        try:
            return self.get(group).identity
        except CorruptEntry as error:
            reason = f"group {short(group)}: {error.reason}"
            raise CorruptEntry(error.index, reason, url=self._url) from error

    def survey(self) -> list[tuple[bytes, LogIdentity | CorruptEntry]]:
        """All groups, each with its identity or what is wrong with its record."""
        found: list[tuple[bytes, LogIdentity | CorruptEntry]] = []
        for group in self.groups():
            try:
                found.append((group, self.get(group).identity))
            except CorruptEntry as error:
                found.append((group, error))
        return found

    def rows(self, group: bytes) -> ReadSegments:
        """Reads a log's rows."""
        return partial(self._engine.segments, group)

    def first_corrupt(self, group: bytes, index: int) -> int:
        """Where the run of entries begins that cannot be read, up to a damaged one."""
        rows, least = self.rows(group), self.get(group).last_pruned.index + 1
        while index > least:
            try:
                find(rows, index - 1)
            except Corruption as damage:
                index = min(index - 1, damage.index)
            else:
                break
        return max(index, least)

    def repair(self, group: bytes, entries: Sequence[Entry[Any]]) -> Change | None:
        """What puts damaged entries back; None when these are not the ones, or too few."""
        anchor, mark = self.get(group).last_pruned, self.mark(group).last_id
        rows = splice(self.rows(group), anchor, mark, entries)
        if rows is None:
            return None
        return Change(log=group, segments=[(row.first, row.blob) for row in rows])

    def read_for_repair(self, group: bytes, first: int, limit: int) -> list[Entry[Any]]:
        """Entries of a log that may be damaged, up to the first that is."""
        found: list[Entry[Any]] = []
        with suppress(Corruption):
            for entry in read(self.rows(group), first, MAX_COUNT, limit, None):
                found.append(entry)  # noqa: PERF402  # what was read before the damage counts
        return found

    def mark_faulty(self, group: bytes, first: int) -> tuple[LogRecord, LogState] | None:
        """A log without a damaged entry and what follows; None if there is none, or nobody else votes."""
        record, rows = self.get(group), self.rows(group)
        if not is_damaged(rows, first) or not has_other_voters(record, rows):
            return None
        record = replace(record, faulty_index=min(first, record.faulty_index or first))
        state = self.state(record)
        # It may have been truncated since it was read.
        return noted(record, state) if state.suspect is not None else None

    def trust(self, group: bytes) -> LogRecord | None:
        """The record of a log that was opened without a damaged entry, once all that lies there can be read
        again; None if it was not, or something cannot."""
        record, rows = self.get(group), self.rows(group)
        reach = last_stored_index(record, self._engine.last_segment(group))
        if not record.faulty_index or not continues(record, rows, reach):
            return None
        # What its replica remembers since belongs to the shorter log: of the rest its record names only the
        # entries that it named before.
        hard = replace(record.hard_state, configs=record.hard_state.configs[-2:])
        starts = rebuild_term_starts(record, rows, reach)
        record = replace(record, hard_state=hard, term_starts=starts, faulty_index=0)
        try:
            state = self.state(record)
        except CorruptEntry:
            return None  # its end is missing
        state = replace(state, revision=record.revision + 1)
        return state.record(record.store, record.identity)

    def look(self, group: bytes) -> tuple[LogSlot, Mark, CorruptEntry | None, str, int]:
        """A log as it lies there, its mark, and what is wrong with it; see `InspectedLog`."""
        record, trouble, reach = self.get(group), None, 0
        try:
            if record.faulty_index:
                reach = last_stored_index(record, self._engine.last_segment(group))
                starts = rebuild_term_starts(record, self.rows(group), reach)
                record = replace(record, term_starts=starts)
            # The mark is for whoever looks to compare: with it, a damaged log would not open.
            state = self.state(record, trusted=True)
        except CorruptEntry as error:
            trouble = error
            state = unrecovered(record)
        mark = self.mark(group)
        lost = describe_stale_record(record, mark)
        awaited = max(record.faulty_index, reach) if record.faulty_index and not lost else 0
        if awaited:
            # Even if all can be read again: `trust` has to find that.
            lost = f"entry {record.faulty_index} was damaged, and the log waits for a leader to supply it"
        return LogSlot(record.identity, state, view=True), mark, trouble, lost, awaited

    def former(self, identity: LogIdentity) -> bytes | None:
        """The id under which an earlier version stored this group's log; None if it did not."""
        held = (key for key in self.groups() if is_former_identity(self.identity(key), identity))
        return next(held, None)

    def unused(self, identity: LogIdentity) -> bytes | None:
        """The id of a never used log that has this key and machine, and other parameters or validators."""
        if self.find(identity.group) is not None:
            return None
        for group in self.groups():
            held = self.identity(group)
            if (held.key, held.components.get("machine")) == (
                identity.key,
                identity.components.get("machine"),
            ):
                empty = self.mark(group) == Mark() and self._engine.last_segment(group) is None
                return group if empty and is_unused(self.get(group)) else None
        return None

    def require_empty(self, identity: LogIdentity) -> None:
        """Refuses to make a log that must not stand beside those that are there.

        Raises:
            StorageMismatch: the same key under other parts must not get an empty log beside the one it has.
            StorageFull: there are as many as a watermark has room for.
        """
        held = self.groups()
        for key in held:
            check_components(identity, self.identity(key), self._url)
        if len(held) >= MAX_LOGS:
            raise StorageFull(f"the store holds {len(held)} logs, as many as it can", url=self._url)

    def state(self, record: LogRecord, *, trusted: bool = False) -> LogState:
        """A log as it is opened; see `mosaik.storage.store.crash_recovery`.

        Args:
            trusted: as it lies there, whatever is known of what was acknowledged, or of damage.
        """
        group = record.identity.group
        mark = Mark() if trusted else self.mark(group)
        if trusted:
            record = replace(record, faulty_index=0)
        last = self._engine.last_segment(group)
        return recover(record, self.rows(group), last, mark, url=self._url)


def noted(record: LogRecord, state: LogState) -> tuple[LogRecord, LogState]:
    """A log whose record says how far it reached before it was damaged. Whoever opens it next may learn that
    from nothing else: the watermark follows what is left, and a row that is mended loses what was behind."""
    assert state.suspect is not None
    record = replace(
        record,
        suspect=state.suspect.end,
        suspect_term=state.suspect_term,
        revision=record.revision + 1,
    )
    return record, replace(state, revision=record.revision)
