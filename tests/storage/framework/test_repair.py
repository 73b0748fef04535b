"""Tests of repair: a corrupt acknowledged entry is either repaired or marked faulty."""

from pathlib import Path
from typing import Any

import msgspec
import pytest

from mosaik.errors import CorruptEntry, InvalidBatch
from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.hard_state import HardState, LogId, WriteBatch
from mosaik.primitives.membership import (
    Configuration,
    Member,
    Replica,
    Role,
    configuration_codec,
)
from mosaik.primitives.position import IndexRange
from mosaik.primitives.run import runs_of
from mosaik.storage.framework import catalog
from mosaik.storage.framework.crash_recovery import is_complete
from mosaik.storage.framework.format.segments import HEAD_SIZE, ReadSegments, Segment, pack
from mosaik.storage.framework.log import GroupLog
from mosaik.storage.framework.maintenance import inspect_log
from mosaik.storage.framework.repair import splice
from mosaik.storage.framework.store import EngineStore
from tests.storage.support import PEER, Disk, abandon, end_of, entries, hard, identity, open_disk

LOG = identity().group


class StoredLog:
    """A stored log of nine entries with one segment each. The first entry configures the voters."""

    def __init__(self, path: Path, *others: bytes) -> None:
        self.path, self.disk = path, Disk()
        store = open_disk(self.disk, path)
        log = store.log(identity())
        voters = [Replica(PEER, log.hard_state.store, 0)]
        voters += [Replica(peer, b"s" * 16, 0) for peer in others]
        configuration = Configuration(tuple(Member(voter, Role.VOTER) for voter in voters))
        payload = configuration_codec.encode(configuration)
        first: Entry[Any] = seal(EntryKind.CONFIG, 1, 1, 1, payload, 0)
        self.run = [first, *entries(8, LogId(1, 1, first.checksum))]
        for entry in self.run:
            log.append([entry])
        log.write(WriteBatch(hard_state=hard(log, configs=(1,))))
        store.close()

    def flip(self, index: int) -> None:
        blob = bytearray(self.disk.cache[LOG, index])
        blob[HEAD_SIZE + 45] ^= 1
        self.disk.cache[LOG, index] = bytes(blob)

    def open(self) -> EngineStore:
        return open_disk(self.disk, self.path)


@pytest.fixture
def stored(tmp_path: Path) -> StoredLog:
    return StoredLog(tmp_path, b"q" * 32)


def assert_faulty_from_5(log: GroupLog[Any], stored: StoredLog) -> None:
    assert log.suspect == IndexRange(5, 9)
    assert log.last_id == end_of(stored.run[:4])
    assert log.get_range(0, 99) == stored.run[:4]


def test_entries_from_faulty_one_stay_suspect_until_overwritten(stored: StoredLog) -> None:
    stored.flip(5)
    store = stored.open()
    with pytest.raises(CorruptEntry) as found:
        store.log(identity()).get_range(1, 9)
    assert store.repairs.mark_faulty(identity(), found.value.index)
    log = store.log(identity())
    assert_faulty_from_5(log, stored)
    log.write(WriteBatch(hard_state=hard(log, term=3)))  # A vote does not change the range.
    assert_faulty_from_5(log, stored)
    abandon(store)
    store = stored.open()
    log = store.log(identity())
    assert_faulty_from_5(log, stored)
    # The suspect entries are still stored.
    assert (LOG, 9) in stored.disk.cache
    log.append(stored.run[4:7])
    assert log.suspect == IndexRange(8, 9)
    abandon(store)
    store = stored.open()
    log = store.log(identity())
    assert log.suspect == IndexRange(8, 9)
    log.append(stored.run[7:])
    assert log.suspect is None
    store.close()
    store = stored.open()
    assert store.log(identity()).get_range(0, 99) == stored.run
    store.close()


def test_mark_faulty_opens_log_with_missing_end(stored: StoredLog) -> None:
    del stored.disk.cache[LOG, 8], stored.disk.cache[LOG, 9]
    store = stored.open()
    with pytest.raises(CorruptEntry) as found:
        store.log(identity())
    assert store.repairs.mark_faulty(identity(), found.value.index)
    log = store.log(identity())
    for _ in range(3):
        assert log.suspect == IndexRange(8, 9)
        assert log.last_id == end_of(stored.run[:7])
        store.close()
        store = stored.open()  # The watermark is at entry 7 by now.
        log = store.log(identity())
    store.close()


def test_earlier_handle_sees_faulty_mark_and_later_vote(stored: StoredLog) -> None:
    """An application may keep one handle and pass it to a group repeatedly."""
    stored.flip(5)
    store = stored.open()
    earlier = store.log(identity())
    assert store.repairs.mark_faulty(identity(), 5)
    assert earlier.suspect == IndexRange(5, 9)
    one, other = (Replica(peer * 32, b"s" * 16, 0) for peer in (b"x", b"y"))
    log = store.log(identity())
    log.write(WriteBatch(hard_state=hard(log, term=9, voted_for=one)))
    with pytest.raises(InvalidBatch, match="a second vote in term 9"):
        earlier.write(WriteBatch(hard_state=hard(earlier, term=9, voted_for=other)))
    store.close()


def test_suspect_tail_survives_repair_of_earlier_entry(tmp_path: Path) -> None:
    """Both are in one segment. The tail is beyond the watermark, so its copy cannot be proved right."""
    disk, run = Disk(), entries(9)

    def flip(index: int) -> None:
        blob = bytearray(disk.cache[LOG, 5])
        blob[HEAD_SIZE + sum(len(entry.sealed) for entry in run[4:index]) - 1] ^= 1
        disk.cache[LOG, 5] = bytes(blob)

    store = open_disk(disk, tmp_path)
    store.log(identity()).append(run[:4])
    store.idle()
    store.log(identity()).append(run[4:])
    abandon(store)  # Killed before the watermark covers these entries.
    flip(9)
    store = open_disk(disk, tmp_path)
    assert store.log(identity()).suspect == IndexRange(9, 9)
    store.close()
    flip(7)
    store = open_disk(disk, tmp_path)
    with pytest.raises(CorruptEntry):
        store.log(identity())
    assert store.repairs.repair(identity(), run[6:])
    log = store.log(identity())
    assert (log.last_id, log.suspect) == (end_of(run[:8]), IndexRange(9, 9))
    store.close()


def test_mark_faulty_includes_adjacent_earlier_corrupt_entry(stored: StoredLog) -> None:
    stored.flip(5)
    stored.flip(4)
    store = stored.open()
    assert store.repairs.mark_faulty(identity(), 5)
    log = store.log(identity())
    assert log.suspect == IndexRange(4, 9)
    store.close()


def test_mark_faulty_refuses_on_sole_voter(tmp_path: Path) -> None:
    stored = StoredLog(tmp_path)
    stored.flip(5)
    before = dict(stored.disk.cache)
    store = stored.open()
    assert not store.repairs.mark_faulty(identity(), 5)
    assert store.log(identity()).last_id == end_of(stored.run)
    store.close()
    assert {key: blob for key, blob in stored.disk.cache.items() if key[0] == LOG} == {
        key: blob for key, blob in before.items() if key[0] == LOG
    }


def test_mark_faulty_refuses_if_no_configuration_is_readable(stored: StoredLog) -> None:
    stored.flip(1)
    store = stored.open()
    assert not store.repairs.mark_faulty(identity(), 1)
    store.close()


@pytest.mark.parametrize("others", [1, 2])
def test_mark_faulty_assumes_unreadable_configuration_removed_a_voter(
    tmp_path: Path, others: int
) -> None:
    """With only one other voter before, this replica may have been committing alone since."""
    stored = StoredLog(tmp_path, *[bytes([number]) * 32 for number in range(others)])
    store = stored.open()
    log = store.log(identity())
    log.write(WriteBatch(hard_state=hard(log, configs=(1, 10)), entries=entries(1, log.last_id)))
    store.close()
    stored.flip(10)
    store = stored.open()
    assert store.repairs.mark_faulty(identity(), 10) is (others > 1)
    store.close()


def test_mark_faulty_refuses_if_forced_cluster_configuration_is_unreadable(tmp_path: Path) -> None:
    """That configuration removed all other voters at once, and this replica is in no earlier one."""
    stored = StoredLog(tmp_path, b"q" * 32, b"r" * 32, b"s" * 32)
    store = stored.open()
    log = store.log(identity())
    forced = HardState(store=b"n" * 16, configs=(1, 10))
    log.write(WriteBatch(hard_state=forced, reset_to=LogId(), entries=stored.run))
    log.append(entries(1, log.last_id))
    store.close()
    stored.flip(10)
    store = stored.open()
    assert not store.repairs.mark_faulty(identity(), 10)
    store.close()


def test_mark_faulty_refuses_truncated_entry(stored: StoredLog) -> None:
    store = stored.open()
    store.log(identity()).truncate(6)
    assert not store.repairs.mark_faulty(identity(), 7)
    store.close()


def test_mark_faulty_refuses_readable_entry(stored: StoredLog) -> None:
    store = stored.open()
    assert not store.repairs.mark_faulty(identity(), 5)
    store.close()


def test_mark_faulty_raises_if_vote_was_lost(stored: StoredLog) -> None:
    """Writing the record would hide that it is stale."""
    before = stored.disk.cache[LOG, -1]
    store = stored.open()
    log = store.log(identity())
    log.write(WriteBatch(hard_state=msgspec.structs.replace(log.hard_state, term=9)))
    store.close()
    stored.disk.cache[LOG, -1] = before
    stored.flip(5)
    store = stored.open()
    with pytest.raises(CorruptEntry, match="lacks the last vote"):
        store.repairs.mark_faulty(identity(), 5)
    assert stored.disk.cache[LOG, -1] == before
    store.close()


# -- Repair from peers -----------------------------------------------------------------------------


@pytest.mark.parametrize("index", [2, 5, 9])
def test_repair_restores_corrupt_entry(stored: StoredLog, index: int) -> None:
    stored.flip(index)
    store = stored.open()
    assert store.repairs.repair(identity(), stored.run[index - 1 :])
    log = store.log(identity())
    assert log.suspect is None
    assert log.get_range(0, 99) == stored.run
    store.close()
    store = stored.open()
    assert store.log(identity()).get_range(0, 99) == stored.run
    store.close()


def test_repair_restores_lost_segments_only_together(stored: StoredLog) -> None:
    del stored.disk.cache[LOG, 5], stored.disk.cache[LOG, 6]
    store = stored.open()
    assert not store.repairs.repair(identity(), stored.run[4:5]), "too few"
    assert store.repairs.repair(identity(), stored.run[4:6])
    assert store.log(identity()).get_range(0, 99) == stored.run
    store.close()


@pytest.mark.parametrize(("first", "last"), [(4, 6), (5, 9), (1, 8)])
def test_repair_restores_adjacent_corrupt_entries_only_together(
    stored: StoredLog, first: int, last: int
) -> None:
    """Small segments share a disk page, so they are often corrupted together."""
    for index in range(first, last + 1):
        stored.flip(index)
    store = stored.open()
    assert not store.repairs.repair(identity(), stored.run[first - 1 : last - 1]), "too few"
    assert store.repairs.repair(identity(), stored.run[first - 1 :])
    assert store.log(identity()).get_range(0, 99) == stored.run
    store.close()
    store = stored.open()
    store.verify(store.log(identity()))
    store.close()


@pytest.mark.parametrize(("failed_at", "begins"), [(7, 4), (4, 4), (3, 3), (9, 9)])
def test_first_corrupt_finds_start_of_corrupt_run(
    stored: StoredLog, failed_at: int, begins: int
) -> None:
    for index in (4, 5, 6, 7):
        stored.flip(index)
    store = stored.open()
    assert store.repairs.first_corrupt(identity(), failed_at) == begins
    store.close()


def test_corruption_of_pruned_entry_is_ignored(tmp_path: Path) -> None:
    """The pruned entries are still stored in a segment with live ones."""
    disk, run = Disk(), entries(9)
    store = open_disk(disk, tmp_path)
    log = store.log(identity())
    log.append(run[:2])
    log.append(run[2:])
    log.prune_prefix(5)
    store.close()
    blob = bytearray(disk.cache[LOG, 3])
    blob[HEAD_SIZE + 45] ^= 1
    disk.cache[LOG, 3] = bytes(blob)
    store = open_disk(disk, tmp_path)
    assert store.log(identity()).get_range(0, 99) == run[5:]
    assert store.repairs.first_corrupt(identity(), 3) == 6
    store.close()


def test_read_for_repair_returns_readable_entries_of_corrupt_log(stored: StoredLog) -> None:
    stored.flip(7)
    del stored.disk.cache[LOG, 9]
    store = stored.open()
    with pytest.raises(CorruptEntry):
        store.log(identity())
    for first, expected in ((3, stored.run[2:6]), (7, []), (8, [stored.run[7]]), (9, [])):
        assert store.repairs.read_for_repair(identity(), first, 1 << 20) == expected
    assert store.repairs.read_for_repair(identity(), 1, 1) == stored.run[:1]
    store.close()


def test_repair_needs_no_copy_of_valid_start_of_segment(tmp_path: Path) -> None:
    """Two entries share the segment, and the first one is valid."""
    disk, run = Disk(), entries(6)
    store = open_disk(disk, tmp_path)
    log = store.log(identity())
    for at in range(0, 6, 2):
        log.append(run[at : at + 2])
    store.close()
    blob = bytearray(disk.cache[LOG, 3])
    blob[-1] ^= 1
    disk.cache[LOG, 3] = bytes(blob)
    store = open_disk(disk, tmp_path)
    assert store.repairs.repair(identity(), run[3:])
    assert store.log(identity()).get_range(0, 99) == run
    store.close()


@pytest.mark.parametrize("acknowledged", [0, 7])
def test_splice_refuses_last_entry_beyond_watermark(stored: StoredLog, acknowledged: int) -> None:
    """The watermark may lag, and an in-memory store has none."""
    valid = stored.run[:8]
    [segment] = pack(runs_of(valid))
    mark = end_of(valid[:acknowledged]) if acknowledged else LogId()

    def segments(*_: int) -> list[tuple[int, bytes]]:
        return [(1, segment.blob)]

    assert splice(segments, LogId(), mark, stored.run[8:]) is None


def test_inspection_reports_faulty_entry(stored: StoredLog) -> None:
    stored.flip(5)
    store = stored.open()
    assert store.repairs.mark_faulty(identity(), 5)
    store.close()
    store = stored.open()
    assert "entry 5 was corrupt" in inspect_log(store, LOG).loss
    # An engine's saved copy must be kept while the store is incomplete.
    assert not is_complete(store.access.require_usable(), store._watermark, url="")
    store.close()


def others(run: list[Entry[Any]], index: int) -> list[Entry[Any]]:
    """Return the entries that another leader might have written from ``index`` on."""
    return entries(len(run) - index + 1, end_of(run[: index - 1]), size=17)


@pytest.mark.parametrize("index", [5, 9])
def test_repair_refuses_entries_of_another_branch(stored: StoredLog, index: int) -> None:
    stored.flip(index)
    before = dict(stored.disk.cache)
    store = stored.open()
    assert not store.repairs.repair(identity(), others(stored.run, index))
    assert not store.repairs.repair(identity(), [])
    store.close()
    assert stored.disk.cache[LOG, index] == before[LOG, index]


def test_planted_bug_that_repairs_without_proof_is_caught(
    stored: StoredLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    def splice_unchecked(
        segments: ReadSegments, last_pruned: LogId, mark: LogId, copies: list[Entry[Any]]
    ) -> list[Segment]:
        del segments, last_pruned, mark
        return pack(runs_of(copies[:1]))

    monkeypatch.setattr(catalog, "splice", splice_unchecked)
    with pytest.raises(AssertionError):
        test_repair_refuses_entries_of_another_branch(stored, 5)


@pytest.mark.parametrize("corrupt", [[4], [4, 8]])
def test_repair_needs_no_copy_of_valid_rest_of_segment(tmp_path: Path, corrupt: list[int]) -> None:
    """A lagging follower may not have those entries."""
    disk, run = Disk(), entries(9)
    store = open_disk(disk, tmp_path)
    store.log(identity()).append(run)
    store.close()
    blob = bytearray(disk.cache[LOG, 1])
    for index in corrupt:
        blob[HEAD_SIZE + sum(len(entry.sealed) for entry in run[:index]) - 1] ^= 1
    disk.cache[LOG, 1] = bytes(blob)
    store = open_disk(disk, tmp_path)
    assert not store.repairs.repair(identity(), others(run, 4)[:2])
    assert store.repairs.repair(identity(), run[3:5])
    assert (
        store.repairs.read_for_repair(identity(), 1, 1 << 20) == run[: 9 if corrupt == [4] else 7]
    )
    assert store.repairs.repair(identity(), run[3:8])
    assert store.log(identity()).get_range(0, 99) == run
    store.close()


def test_repair_beyond_watermark_is_proved_by_next_valid_entry(tmp_path: Path) -> None:
    """The watermark lags, and offline tools do not have the watermark of a remote store."""
    disk, run = Disk(), entries(9)
    store = open_disk(disk, tmp_path)
    store.log(identity()).append(run[:1])
    store.idle()
    for entry in run[1:]:
        store.log(identity()).append([entry])
    abandon(store)
    for index in (4, 5):
        blob = bytearray(disk.cache[LOG, index])
        blob[-1] ^= 1
        disk.cache[LOG, index] = bytes(blob)
    store = open_disk(disk, tmp_path)
    assert store.repairs.repair(identity(), run[3:5])
    assert store.log(identity()).get_range(0, 99) == run
    store.close()
