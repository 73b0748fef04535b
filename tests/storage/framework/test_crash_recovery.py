"""Tests of opening a log that is corrupt or incomplete, up to the watermark and beyond it."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from mosaik.errors import CorruptEntry, InvalidBatch
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import LogId, WriteBatch
from mosaik.primitives.position import MAX_COUNT, IndexRange
from mosaik.primitives.run import runs_of
from mosaik.storage.contract import LogIdentity
from mosaik.storage.framework import catalog, crash_recovery
from mosaik.storage.framework.crash_recovery import recover
from mosaik.storage.framework.format.metadata import LogMetadata
from mosaik.storage.framework.format.segments import HEAD_SIZE, ReadSegments, pack, valid_prefix
from mosaik.storage.framework.format.watermark import Mark
from mosaik.storage.framework.log import GroupLog
from mosaik.storage.framework.maintenance import inspect_log, scan_inspected_log
from mosaik.storage.framework.state import LogState
from mosaik.storage.framework.store import EngineStore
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


class StoredLog:
    """A stored log of ten entries in segments of two. The watermark is at entry 6."""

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

    def open(self) -> tuple[EngineStore, GroupLog[Any]]:
        store = open_disk(self.disk, self.path)
        try:
            return store, store.log(identity())
        except BaseException:  # A test that expects this error cannot close the store.
            store.close()
            raise

    def flip(self, index: int, offset: int = 45) -> None:
        """Flip a bit in an entry."""
        first = index if index % 2 else index - 1
        size = len(self.run[0].sealed)
        blob = bytearray(self.disk.cache[LOG, first])
        blob[HEAD_SIZE + (index - first) * size + offset] ^= 1
        self.disk.cache[LOG, first] = bytes(blob)

    def lose(self, *firsts: int) -> None:
        """Delete the segments with these first indices."""
        for first in firsts:
            del self.disk.cache[LOG, first]


@pytest.fixture
def stored(tmp_path: Path) -> StoredLog:
    return StoredLog(tmp_path)


def assert_lost_entries_are_detected(stored: StoredLog) -> None:
    stored.lose(5, 7, 9)
    with pytest.raises(CorruptEntry) as caught:
        stored.open()
    assert caught.value.index == 5
    assert "6 entries were acknowledged" in str(caught.value)


def test_open_detects_lost_acknowledged_entries(stored: StoredLog) -> None:
    assert_lost_entries_are_detected(stored)


def test_planted_bug_that_ignores_watermark_is_caught(
    stored: StoredLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Planted bug: recovery accepts the engine's log without comparing it with the mark.
    def recover_without_mark(
        metadata: LogMetadata,
        segments: ReadSegments,
        last_segment: tuple[int, bytes] | None,
        mark: Mark,
        *,
        url: str,
    ) -> LogState:
        return recover(metadata, segments, last_segment, Mark(), url=url)

    monkeypatch.setattr(catalog, "recover", recover_without_mark)
    with pytest.raises(pytest.fail.Exception):
        assert_lost_entries_are_detected(stored)


def test_open_detects_lost_log(stored: StoredLog) -> None:
    stored.lose(1, 3, 5, 7, 9)
    del stored.disk.cache[LOG, -1]
    with pytest.raises(CorruptEntry, match="the log is gone"):
        stored.open()


def test_open_detects_lost_log_that_had_only_hard_state(tmp_path: Path) -> None:
    disk = Disk()
    store = open_disk(disk, tmp_path)
    log = store.log(identity())
    log.write(WriteBatch(hard_state=hard(log, term=7)))
    store.close()
    del disk.cache[LOG, -1]
    store = open_disk(disk, tmp_path)
    with pytest.raises(CorruptEntry, match="the log is gone") as caught:
        store.log(identity())
    assert caught.value.index == 0, "peers cannot repair this, so no entry is named"
    store.close()


def assert_lost_batch_is_detected(path: Path, change: MakeBatch) -> None:
    """Assert that opening detects an acknowledged batch that the engine has silently lost."""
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
        with pytest.raises(CorruptEntry, match="revision is 1, and 2 was acknowledged; restore"):
            store.log(identity())
        [finding] = scan_inspected_log(inspect_log(store, LOG))
        assert "lacks the last vote" in finding.reason
        store.close()


MakeBatch = Callable[[GroupLog[Any]], WriteBatch[Any]]
CHANGES: dict[str, MakeBatch] = {
    "vote": lambda log: WriteBatch(hard_state=hard(log, term=7)),
    "truncation": lambda _: WriteBatch(truncate_from=5),
    "reset": lambda _: WriteBatch(reset_to=LogId()),
    "new incarnation": lambda log: WriteBatch(
        hard_state=hard(log, incarnation=1), reset_to=LogId()
    ),
    "pruning": lambda _: WriteBatch(prune_to=5),
}


@pytest.mark.parametrize("kind", CHANGES)
def test_open_detects_lost_batch_that_appended_nothing(kind: str, tmp_path: Path) -> None:
    assert_lost_batch_is_detected(tmp_path, CHANGES[kind])


@pytest.mark.parametrize("kind", CHANGES)
def test_planted_bug_that_omits_revision_from_mark_is_caught(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Planted bug: the mark has the log's last entry, but not the metadata's revision.
    monkeypatch.setattr(LogState, "mark", property(lambda state: Mark(state.last_id)))
    with pytest.raises(pytest.fail.Exception):
        assert_lost_batch_is_detected(tmp_path, CHANGES[kind])


def test_open_detects_emptied_store(stored: StoredLog) -> None:
    stored.disk.cache.clear()
    with pytest.raises(CorruptEntry, match="is empty, but its watermark"):
        stored.open()


@pytest.mark.slow_variants
@pytest.mark.parametrize("offset", [0, 5, 10, 20, 33, 37, 45])
def test_open_refuses_corrupt_entry_at_watermark(stored: StoredLog, offset: int) -> None:
    stored.lose(7, 9)
    stored.flip(6, offset)
    with pytest.raises(CorruptEntry) as caught:
        stored.open()
    assert caught.value.index == 6


def test_open_refuses_different_entry_at_watermark(stored: StoredLog) -> None:
    other = entries(2, end_of(stored.run[:4]), size=17)
    [segment] = pack(runs_of(other))
    stored.disk.cache[LOG, 5] = segment.blob
    with pytest.raises(CorruptEntry, match="not the entry that was acknowledged"):
        stored.open()


def test_open_cannot_detect_entries_lost_beyond_watermark(stored: StoredLog) -> None:
    # This is the watermark's limit: it does not cover the most recent acknowledgements.
    stored.lose(9)
    store, log = stored.open()
    assert log.last().index == 8
    assert log.suspect is None
    store.close()


@pytest.mark.parametrize("offset", [1, 20, 37, 45])
@pytest.mark.parametrize("index", [9, 10])
def test_corruption_beyond_watermark_is_suspect(stored: StoredLog, index: int, offset: int) -> None:
    stored.flip(index, offset)
    store, log = stored.open()
    assert log.suspect == IndexRange(index, 10)
    assert log.last().index == index - 1
    assert log.last_id == end_of(stored.run[: index - 1])
    assert log.get(index) is None
    assert log.get_range(0, 99) == stored.run[: index - 1]
    store.close()
    # The corrupt segment is not returned, but it is still stored.
    assert (LOG, 9) in stored.disk.cache


def test_suspect_range_covers_segment_with_corrupt_length(stored: StoredLog) -> None:
    # A corrupt length field hides the entries that follow it.
    stored.flip(9, 6)
    store, log = stored.open()
    assert log.suspect is not None
    assert log.suspect.start == 9
    assert log.suspect.end >= 10
    store.close()


def test_several_corrupt_segments_form_one_suspect_range(stored: StoredLog) -> None:
    stored.flip(7)
    stored.flip(9)
    store, log = stored.open()
    assert log.suspect == IndexRange(7, 10)
    assert log.last().index == 6
    store.close()


def test_lost_first_entry_of_recorded_term_is_suspect(stored: StoredLog) -> None:
    store, log = stored.open()
    log.append(entries(2, log.last_id, term=2))
    abandon(store)
    stored.lose(11)
    store, log = stored.open()
    assert log.suspect == IndexRange(11, 11)
    assert log.last().term == 1
    store.close()


def suspect_terms_across_reopens(stored: StoredLog) -> list[int]:
    """Return ``suspect_term`` at three opens of a log whose corrupt tail began term 5.

    The hard state's term is raised between the opens.
    """
    store, log = stored.open()
    log.append(entries(2, log.last_id, term=5))
    abandon(store)
    stored.flip(11)
    terms: list[int] = []
    for _ in range(3):
        store, log = stored.open()
        assert log.suspect is not None
        terms.append(log.suspect_term)
        hard = log.hard_state
        log.write(WriteBatch(hard_state=msgspec.structs.replace(hard, term=hard.term + 4)))
        assert log.suspect_term == terms[-1]
        store.close()
    return terms


def test_suspect_term_survives_votes_and_reopening(stored: StoredLog) -> None:
    assert suspect_terms_across_reopens(stored) == [5, 5, 5]


def test_planted_bug_that_does_not_store_suspect_term_loses_it(
    stored: StoredLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    def metadata_without_suspect_term(
        state: LogState, store_id: bytes, identity: LogIdentity
    ) -> LogMetadata:
        return msgspec.structs.replace(before(state, store_id, identity), suspect_term=0)

    before = LogState.metadata
    monkeypatch.setattr(LogState, "metadata", metadata_without_suspect_term)
    assert suspect_terms_across_reopens(stored) == [5, 1, 1]


@pytest.mark.parametrize(
    "batch", [WriteBatch[Any](truncate_from=9), WriteBatch[Any](truncate_from=4)]
)
def test_truncation_clears_suspect_range(stored: StoredLog, batch: WriteBatch[Any]) -> None:
    stored.flip(9)
    store, log = stored.open()
    log.write(batch)
    assert log.suspect is None
    store.close()
    store, log = stored.open()
    assert log.suspect is None
    assert (
        log.get_range(0, 99) == stored.run[: batch.truncate_from - 1 if batch.truncate_from else 0]
    )
    store.close()


def test_truncation_inside_suspect_range_keeps_it(stored: StoredLog) -> None:
    stored.flip(9)
    store, log = stored.open()
    log.truncate(10)
    assert log.suspect == IndexRange(9, 10)
    store.close()


def test_partly_overwritten_tail_stays_suspect_after_reopening(stored: StoredLog) -> None:
    stored.flip(9)
    store, log = stored.open()
    with pytest.raises(InvalidBatch):
        log.append(stored.run[9:])
    log.append(stored.run[8:9])
    assert log.suspect == IndexRange(10, 10)
    store.close()
    store, log = stored.open()
    assert log.get(9) == stored.run[8]
    assert log.suspect == IndexRange(10, 10)
    log.append(stored.run[9:])
    assert log.suspect is None
    store.close()
    store, log = stored.open()
    assert log.suspect is None
    assert log.get_range(0, 99) == stored.run
    store.verify(log)
    store.close()


def test_append_replaces_corrupt_end_of_segment(stored: StoredLog) -> None:
    stored.flip(10)
    store, log = stored.open()
    log.append(stored.run[9:])
    assert log.suspect is None
    assert log.get_range(0, 99) == stored.run
    store.close()


def test_pruning_keeps_suspect_range(stored: StoredLog) -> None:
    stored.flip(9)
    store, log = stored.open()
    log.prune_prefix(99)
    assert log.available() == IndexRange(8, 8)
    store.close()
    store, log = stored.open()
    assert log.suspect == IndexRange(9, 10)
    store.close()


def test_fully_pruned_log_accepts_any_timestamp(stored: StoredLog) -> None:
    """A reopened log has no entry to take the last timestamp from, and an open one must behave the same."""
    store, log = stored.open()
    log.prune_prefix(99)
    late = entries(1, log.last_id, time_ms=0)
    log.append(late)
    assert log.get_range(0, 99) == late
    store.close()


@pytest.mark.parametrize("index", [1, 2, 3])
def test_earlier_corruption_is_reported_only_when_that_entry_is_read(
    stored: StoredLog, index: int
) -> None:
    stored.flip(index)
    store, log = stored.open()
    for valid in range(1, 11):
        if valid != index:
            assert log.get(valid) == stored.run[valid - 1]
    with pytest.raises(CorruptEntry) as caught:
        log.get(index)
    assert caught.value.index == index
    with pytest.raises(CorruptEntry) as caught:
        store.verify(log)
    assert caught.value.index == index
    store.close()


def test_corrupt_length_is_attributed_to_its_own_entry(stored: StoredLog) -> None:
    stored.flip(1, 7)
    store, log = stored.open()
    with pytest.raises(CorruptEntry) as caught:
        log.get(2)
    assert caught.value.index == 1
    store.close()


def test_read_detects_missing_middle_segment(stored: StoredLog) -> None:
    stored.lose(3)
    store, log = stored.open()
    for read in (lambda: log.get(3), lambda: log.get(4), lambda: log.get_range(1, 9)):
        with pytest.raises(CorruptEntry, match="missing"):
            read()
    assert log.get_range(5, 10) == stored.run[4:]
    store.close()


def test_read_detects_segment_from_another_branch(stored: StoredLog) -> None:
    other = entries(2, end_of(stored.run[:2]), size=18)
    [segment] = pack(runs_of(other))
    stored.disk.cache[LOG, 3] = segment.blob
    store, log = stored.open()
    with pytest.raises(CorruptEntry, match="does not continue") as caught:
        log.get_range(1, 10)
    assert caught.value.index == 5
    store.close()


def test_open_detects_corrupt_log_metadata(stored: StoredLog) -> None:
    blob = bytearray(stored.disk.cache[LOG, -1])
    blob[-1] ^= 1
    stored.disk.cache[LOG, -1] = bytes(blob)
    with pytest.raises(CorruptEntry, match="metadata of the log"):
        stored.open()


def test_open_reads_only_last_segment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = open_disk(disk := Disk(), tmp_path)
    log = store.log(identity())
    run: list[Entry[Any]] = entries(4_000, size=400)
    log.append(run)
    store.close()
    read: list[int] = []

    def counted(first: int, blob: bytes, pruned: int) -> tuple[Entry[Any] | None, int]:
        read.append(first)
        return valid_prefix(first, blob, pruned)

    monkeypatch.setattr(crash_recovery, "valid_prefix", counted)
    monkeypatch.setattr(crash_recovery, "find", None)
    store = open_disk(disk, tmp_path)
    store.log(identity())
    assert len(read) == 1
    store.close()


def test_batch_with_out_of_range_position_is_refused(tmp_path: Path) -> None:
    store = open_disk(Disk(), tmp_path)
    log = store.log(identity())
    for log_id in (LogId(1, MAX_COUNT + 1, 0), LogId(MAX_COUNT + 1, 5, 0), LogId(1, 5, 1 << 32)):
        with pytest.raises(InvalidBatch, match="not a position"):
            log.write(WriteBatch(reset_to=log_id))
    with pytest.raises(InvalidBatch, match="terms and indices end at"):
        log.append(entries(1, term=MAX_COUNT + 1))
    assert log.last_id == LogId()
    store.close()


def test_open_accepts_corrupt_tail_that_became_readable(stored: StoredLog) -> None:
    """A read error can be transient. The tail began a term, which a later vote removed from the metadata."""
    store, log = stored.open()
    run = entries(3, log.last_id, term=5)
    log.append(run)
    abandon(store)
    valid = stored.disk.cache[LOG, 11]
    stored.flip(11)
    store, log = stored.open()
    assert log.suspect == IndexRange(11, 13)
    log.write(WriteBatch(hard_state=hard(log, term=6)))
    store.close()
    stored.disk.cache[LOG, 11] = valid
    for _ in range(2):
        store, log = stored.open()
        assert (log.last_id, log.suspect) == (end_of(stored.run), IndexRange(11, 13))
        store.close()
    store, log = stored.open()
    log.append(run)
    assert log.suspect is None
    store.close()
    store, log = stored.open()
    assert log.get_range(0, 99) == stored.run + run
    store.close()


def test_log_with_corrupt_tail_opens_on_full_disk(stored: StoredLog) -> None:
    stored.flip(9)
    stored.disk.full = True
    store, log = stored.open()
    assert log.suspect == IndexRange(9, 10)
    store.close()
    stored.disk.full = False
    store, log = stored.open()
    log.append(stored.run[8:9])
    store.close()
    store, log = stored.open()
    assert log.suspect == IndexRange(10, 10)
    store.close()
