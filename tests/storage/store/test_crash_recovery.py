"""Rule 5: what opening says of a log that is damaged, before the watermark and beyond it."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from mosaik.errors import CorruptEntry, InvalidBatch
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import LogId, WriteBatch
from mosaik.primitives.position import MAX_COUNT, IndexRange
from mosaik.storage.contract import LogIdentity
from mosaik.storage.store import catalog as records_module
from mosaik.storage.store import crash_recovery as recover_module
from mosaik.storage.store.crash_recovery import recover
from mosaik.storage.store.format.metadata import LogRecord
from mosaik.storage.store.format.segments import HEAD_SIZE, ReadSegments, pack, valid_prefix
from mosaik.storage.store.format.watermark import Mark
from mosaik.storage.store.log import EngineLog
from mosaik.storage.store.maintenance import inspect_log, scan_inspected_log
from mosaik.storage.store.state import LogState
from mosaik.storage.store.store import EngineStore
from tests.storage.support import (
    Disk,
    abandon,
    end_of,
    entries,
    hard,
    identity,
    open_disk,
)

LOG = identity().group


class Store:
    """A log of ten entries in rows of two, of which the watermark knows six."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.disk = Disk()
        self.run = entries(10)
        store = open_disk(self.disk, path)
        log = store.log(identity())
        for at in range(0, 6, 2):
            log.append(self.run[at : at + 2])
        store.idle()
        for at in range(6, 10, 2):
            log.append(self.run[at : at + 2])
        abandon(store)

    def open(self) -> tuple[EngineStore, EngineLog[Any]]:
        store = open_disk(self.disk, self.path)
        try:
            return store, store.log(identity())
        except BaseException:  # a test that expects an error has a closed store
            store.close()
            raise

    def flip(self, index: int, offset: int = 45) -> None:
        """Changes a byte of an entry."""
        first = index if index % 2 else index - 1
        size = len(self.run[0].sealed)
        blob = bytearray(self.disk.cache[LOG, first])
        blob[HEAD_SIZE + (index - first) * size + offset] ^= 1
        self.disk.cache[LOG, first] = bytes(blob)

    def lose(self, *firsts: int) -> None:
        """Removes rows."""
        for first in firsts:
            del self.disk.cache[LOG, first]


@pytest.fixture
def store(tmp_path: Path) -> Store:
    return Store(tmp_path)


def acknowledged_entries_are_missed(store: Store) -> None:
    store.lose(5, 7, 9)
    with pytest.raises(CorruptEntry) as caught:
        store.open()
    assert caught.value.index == 5
    assert "6 entries were acknowledged" in str(caught.value)


def test_acknowledged_entries_are_missed(store: Store) -> None:
    acknowledged_entries_are_missed(store)


def test_without_a_watermark_they_would_not_be(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Planted bug: the log is believed to be as long as the engine says.
    def trusting(
        record: LogRecord,
        rows: ReadSegments,
        last_segment: tuple[int, bytes] | None,
        mark: Mark,
        *,
        url: str,
    ) -> LogState:
        return recover(record, rows, last_segment, Mark(), url=url)

    monkeypatch.setattr(records_module, "recover", trusting)
    with pytest.raises(pytest.fail.Exception):
        acknowledged_entries_are_missed(store)


def test_a_whole_log_that_vanished_is_missed(store: Store) -> None:
    store.lose(1, 3, 5, 7, 9)
    del store.disk.cache[LOG, -1]
    with pytest.raises(CorruptEntry, match="the log is gone"):
        store.open()


def test_a_log_that_only_voted_and_vanished_is_missed(tmp_path: Path) -> None:
    disk = Disk()
    store = open_disk(disk, tmp_path)
    log = store.log(identity())
    log.write(WriteBatch(hard_state=hard(log, term=7)))
    store.close()
    del disk.cache[LOG, -1]
    store = open_disk(disk, tmp_path)
    with pytest.raises(CorruptEntry, match="the log is gone") as caught:
        store.log(identity())
    assert caught.value.index == 0, "it is no entry that peers could supply"
    store.close()


def what_does_not_lengthen_the_log_is_missed(path: Path, change: Change) -> None:
    """The engine loses the last batch, which was acknowledged long ago, and says nothing."""
    disk = Disk()
    store = open_disk(disk, path)
    log = store.log(identity())
    log.append(entries(10))
    before = dict(disk.cache)
    log.write(change(log))
    store.idle()
    abandon(store)
    disk.cache = before
    for _ in range(2):
        store = open_disk(disk, path)
        with pytest.raises(CorruptEntry, match="number 1, and number 2 was acknowledged; restore"):
            store.log(identity())
        [finding] = scan_inspected_log(inspect_log(store, LOG))
        assert "lacks the last vote" in finding.reason
        store.close()


Change = Callable[[EngineLog[Any]], WriteBatch[Any]]
CHANGES: dict[str, Change] = {
    "vote": lambda log: WriteBatch(hard_state=hard(log, term=7)),
    "truncation": lambda _: WriteBatch(truncate_from=5),
    "reset": lambda _: WriteBatch(reset_to=LogId()),
    "new life": lambda log: WriteBatch(hard_state=hard(log, incarnation=1), reset_to=LogId()),
    "pruning": lambda _: WriteBatch(prune_to=5),
}


@pytest.mark.parametrize("what", CHANGES)
def test_what_does_not_lengthen_the_log_is_missed(what: str, tmp_path: Path) -> None:
    what_does_not_lengthen_the_log_is_missed(tmp_path, CHANGES[what])


@pytest.mark.parametrize("what", CHANGES)
def test_by_the_end_of_the_log_alone_it_would_not_be(
    what: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Planted bug: the watermark remembers where the log ends, and not which record it had.
    monkeypatch.setattr(LogState, "mark", property(lambda state: Mark(state.last_id)))
    with pytest.raises(pytest.fail.Exception):
        what_does_not_lengthen_the_log_is_missed(tmp_path, CHANGES[what])


def test_a_whole_store_that_vanished_is_missed(store: Store) -> None:
    store.disk.cache.clear()
    with pytest.raises(CorruptEntry, match="is empty, but its watermark"):
        store.open()


@pytest.mark.parametrize("offset", [0, 5, 10, 20, 33, 37, 45])
def test_damage_up_to_the_watermark_refuses(store: Store, offset: int) -> None:
    store.lose(7, 9)
    store.flip(6, offset)
    with pytest.raises(CorruptEntry) as caught:
        store.open()
    assert caught.value.index == 6


def test_another_entry_at_the_watermark_refuses(store: Store) -> None:
    other = entries(2, end_of(store.run[:4]), size=17)
    [row] = pack(other, [entry.sealed for entry in other])
    store.disk.cache[LOG, 5] = row.blob
    with pytest.raises(CorruptEntry, match="not the entry that was acknowledged"):
        store.open()


def test_entries_lost_beyond_the_watermark_cannot_be_missed(store: Store) -> None:
    # The bound that the watermark gives: what was acknowledged within its lateness.
    store.lose(9)
    handle, log = store.open()
    assert log.last().index == 8
    assert log.suspect is None
    handle.close()


@pytest.mark.parametrize("offset", [1, 20, 37, 45])
@pytest.mark.parametrize("index", [9, 10])
def test_damage_beyond_the_watermark_is_suspect(store: Store, index: int, offset: int) -> None:
    store.flip(index, offset)
    handle, log = store.open()
    assert log.suspect == IndexRange(index, 10)
    assert log.last().index == index - 1
    assert log.last_id == end_of(store.run[: index - 1])
    assert log.get(index) is None
    assert log.get_range(0, 99) == store.run[: index - 1]
    handle.close()
    # Neither served nor dropped: the bytes are there as they were.
    assert (LOG, 9) in store.disk.cache


def test_the_reach_of_unreadable_damage_is_not_underrated(store: Store) -> None:
    # With the length itself damaged nobody can tell how many entries followed.
    store.flip(9, 6)
    handle, log = store.open()
    assert log.suspect is not None
    assert log.suspect.start == 9
    assert log.suspect.end >= 10
    handle.close()


def test_several_damaged_rows_are_one_suspect_range(store: Store) -> None:
    store.flip(7)
    store.flip(9)
    handle, log = store.open()
    assert log.suspect == IndexRange(7, 10)
    assert log.last().index == 6
    handle.close()


def test_a_term_whose_entries_are_gone_is_suspect(store: Store) -> None:
    handle, log = store.open()
    log.append(entries(2, log.last_id, term=2))
    abandon(handle)
    store.lose(11)
    handle, log = store.open()
    assert log.suspect == IndexRange(11, 11)
    assert log.last().term == 1
    handle.close()


def terms_of_a_damaged_tail(store: Store) -> list[int]:
    """What three openings say of a tail that began a term, with a vote in a later term between them."""
    handle, log = store.open()
    log.append(entries(2, log.last_id, term=5))
    abandon(handle)
    store.flip(11)
    said: list[int] = []
    for _ in range(3):
        handle, log = store.open()
        assert log.suspect is not None
        said.append(log.suspect_term)
        hard = log.hard_state
        log.write(WriteBatch(hard_state=msgspec.structs.replace(hard, term=hard.term + 4)))
        assert log.suspect_term == said[-1]
        handle.close()
    return said


def test_the_highest_term_of_a_damaged_tail_is_remembered(store: Store) -> None:
    assert terms_of_a_damaged_tail(store) == [5, 5, 5]


def test_without_a_record_of_it_a_vote_would_make_it_be_forgotten(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    def forgetful(state: LogState, store_id: bytes, identity: LogIdentity) -> LogRecord:
        return msgspec.structs.replace(before(state, store_id, identity), suspect_term=0)

    before = LogState.record
    monkeypatch.setattr(LogState, "record", forgetful)
    assert terms_of_a_damaged_tail(store) == [5, 1, 1]


@pytest.mark.parametrize(
    "batch", [WriteBatch[Any](truncate_from=9), WriteBatch[Any](truncate_from=4)]
)
def test_truncation_ends_the_suspicion(store: Store, batch: WriteBatch[Any]) -> None:
    store.flip(9)
    handle, log = store.open()
    log.write(batch)
    assert log.suspect is None
    handle.close()
    handle, log = store.open()
    assert log.suspect is None
    assert (
        log.get_range(0, 99) == store.run[: batch.truncate_from - 1 if batch.truncate_from else 0]
    )
    handle.close()


def test_truncation_above_the_suspect_range_does_not(store: Store) -> None:
    store.flip(9)
    handle, log = store.open()
    log.truncate(10)
    assert log.suspect == IndexRange(9, 10)
    handle.close()


def test_a_tail_supplied_in_part_stays_suspect_over_a_restart(store: Store) -> None:
    store.flip(9)
    handle, log = store.open()
    with pytest.raises(InvalidBatch):
        log.append(store.run[9:])
    log.append(store.run[8:9])
    assert log.suspect == IndexRange(10, 10)
    handle.close()
    handle, log = store.open()
    assert log.get(9) == store.run[8]
    assert log.suspect == IndexRange(10, 10)
    log.append(store.run[9:])
    assert log.suspect is None
    handle.close()
    handle, log = store.open()
    assert log.suspect is None
    assert log.get_range(0, 99) == store.run
    handle.verify(log)
    handle.close()


def test_the_damaged_end_of_a_row_is_removed_when_it_is_supplied(store: Store) -> None:
    store.flip(10)
    handle, log = store.open()
    log.append(store.run[9:])
    assert log.suspect is None
    assert log.get_range(0, 99) == store.run
    handle.close()


def test_pruning_with_a_suspect_tail_keeps_the_suspicion(store: Store) -> None:
    store.flip(9)
    handle, log = store.open()
    log.prune_prefix(99)
    assert log.available() == IndexRange(8, 8)
    handle.close()
    handle, log = store.open()
    assert log.suspect == IndexRange(9, 10)
    handle.close()


def test_a_log_that_was_pruned_to_its_end_has_no_time(store: Store) -> None:
    """Before it is opened anew as little as afterwards, when nothing is left that would tell."""
    handle, log = store.open()
    log.prune_prefix(99)
    late = entries(1, log.last_id, time_ms=0)
    log.append(late)
    assert log.get_range(0, 99) == late
    handle.close()


@pytest.mark.parametrize("index", [1, 2, 3])
def test_damage_further_down_is_found_exactly_where_it_is_read(store: Store, index: int) -> None:
    store.flip(index)
    handle, log = store.open()
    for good in range(1, 11):
        if good != index:
            assert log.get(good) == store.run[good - 1]
    with pytest.raises(CorruptEntry) as caught:
        log.get(index)
    assert caught.value.index == index
    with pytest.raises(CorruptEntry) as caught:
        handle.verify(log)
    assert caught.value.index == index
    handle.close()


def test_damaged_lengths_do_not_mislead(store: Store) -> None:
    store.flip(1, 7)
    handle, log = store.open()
    with pytest.raises(CorruptEntry) as caught:
        log.get(2)
    assert caught.value.index == 1
    handle.close()


def test_a_row_missing_in_the_middle_is_found(store: Store) -> None:
    store.lose(3)
    handle, log = store.open()
    for read in (lambda: log.get(3), lambda: log.get(4), lambda: log.get_range(1, 9)):
        with pytest.raises(CorruptEntry, match="missing"):
            read()
    assert log.get_range(5, 10) == store.run[4:]
    handle.close()


def test_a_row_in_another_rows_place_is_found(store: Store) -> None:
    other = entries(2, end_of(store.run[:2]), size=18)
    [row] = pack(other, [entry.sealed for entry in other])
    store.disk.cache[LOG, 3] = row.blob
    handle, log = store.open()
    with pytest.raises(CorruptEntry, match="does not continue") as caught:
        log.get_range(1, 10)
    assert caught.value.index == 5
    handle.close()


def test_a_damaged_record_is_found(store: Store) -> None:
    blob = bytearray(store.disk.cache[LOG, -1])
    blob[-1] ^= 1
    store.disk.cache[LOG, -1] = bytes(blob)
    with pytest.raises(CorruptEntry, match="record of the log"):
        store.open()


def test_opening_reads_the_end_and_nothing_else(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_disk(disk := Disk(), tmp_path)
    log = store.log(identity())
    run: list[Entry[Any]] = entries(4_000, size=400)
    log.append(run)
    store.close()
    read: list[int] = []

    def counted(first: int, blob: bytes, pruned: int) -> tuple[Entry[Any] | None, int]:
        read.append(first)
        return valid_prefix(first, blob, pruned)

    monkeypatch.setattr(recover_module, "valid_prefix", counted)
    monkeypatch.setattr(recover_module, "find", None)
    store = open_disk(disk, tmp_path)
    store.log(identity())
    assert len(read) == 1
    store.close()


def test_what_the_next_opening_could_not_read_is_not_written(tmp_path: Path) -> None:
    log = open_disk(Disk(), tmp_path).log(identity())
    for anchor in (LogId(1, MAX_COUNT + 1, 0), LogId(MAX_COUNT + 1, 5, 0), LogId(1, 5, 1 << 32)):
        with pytest.raises(InvalidBatch, match="not a position"):
            log.write(WriteBatch(reset_to=anchor))
    with pytest.raises(InvalidBatch, match="terms and indices end at"):
        log.append(entries(1, term=MAX_COUNT + 1))
    assert log.last_id == LogId()
    log.store.close()


def test_a_damaged_end_that_can_be_read_again_does_not_refuse(store: Store) -> None:
    """A bad cable, or a cache. Its term began there, and a vote since then made the record forget that."""
    handle, log = store.open()
    run = entries(3, log.last_id, term=5)
    log.append(run)
    abandon(handle)
    good = store.disk.cache[LOG, 11]
    store.flip(11)
    handle, log = store.open()
    assert log.suspect == IndexRange(11, 13)
    log.write(WriteBatch(hard_state=hard(log, term=6)))
    handle.close()
    store.disk.cache[LOG, 11] = good
    for _ in range(2):
        handle, log = store.open()
        assert (log.last_id, log.suspect) == (end_of(store.run), IndexRange(11, 13))
        handle.close()
    handle, log = store.open()
    log.append(run)
    assert log.suspect is None
    handle.close()
    handle, log = store.open()
    assert log.get_range(0, 99) == store.run + run
    handle.close()


def test_a_damaged_end_is_no_reason_not_to_open_on_a_full_disk(store: Store) -> None:
    store.flip(9)
    store.disk.full = True
    handle, log = store.open()
    assert log.suspect == IndexRange(9, 10)
    handle.close()
    store.disk.full = False
    handle, log = store.open()
    log.append(store.run[8:9])
    handle.close()
    handle, log = store.open()
    assert log.suspect == IndexRange(10, 10)
    handle.close()
