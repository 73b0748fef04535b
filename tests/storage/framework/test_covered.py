"""Tests of a log with a snapshot: corrupt entries that it covers, its installation, and validation."""

from collections.abc import Callable, Sequence
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from mosaik.errors import CorruptEntry, InvalidBatch, StorageFull, StoragePoisoned
from mosaik.primitives.hard_state import LogId, SnapshotMetadata, SnapshotRef, WriteBatch
from mosaik.primitives.membership import configuration_codec
from mosaik.primitives.position import IndexRange
from mosaik.storage import Change
from mosaik.storage.framework.batch import _Draft
from mosaik.storage.framework.format.segments import HEAD_SIZE
from mosaik.storage.framework.maintenance import clear_faulty
from mosaik.storage.framework.store import EngineStore
from tests.planting import skips
from tests.storage.framework.stored_log import COUNT, INDEX, LOG, PAYLOAD, StoredLog, stored_entries
from tests.storage.support import DiskEngine, abandon, end_of, entries, hard, identity, open_disk

#: The offset of an entry's length field. If it is corrupt, the next entry cannot be reached.
LENGTH = 7
FAR = LogId(9, 1 << 40, 77)


def snapshot_at(last_included: LogId) -> SnapshotRef:
    return SnapshotRef(last_included, "snapshot", 1, bytes(32))


class SnapshottedLog(StoredLog):
    """A stored log with a snapshot of its first ``covered`` entries, none of which is pruned."""

    def __init__(
        self, path: Path, per_segment: int, covered: int, *, watermark_lags: bool = False
    ) -> None:
        super().__init__(path, per_segment)
        self.covered, self.included = covered, end_of(self.run[:covered])
        metadata = SnapshotMetadata(configs=((1, configuration_codec.decode(self.run[0].payload)),))
        store = self.open()
        log = store.log(identity())
        if watermark_lags:
            log.truncate(2)
            for at in range(1, COUNT, per_segment):
                log.append(self.run[at : at + per_segment])
        log.write(WriteBatch(snapshot=SnapshotRef(self.included, "s", 1, bytes(32), metadata)))
        if watermark_lags:
            assert store.catalog.mark(LOG).last_id.index == 1
            abandon(store)
        store.close()

    def assert_pruned_and_intact(self, store: EngineStore) -> None:
        """Check the log as it is, after a kill, and after an append and another kill."""
        expected = self.run[self.covered :]
        for appends in (False, True, False):
            log = store.log(identity())
            assert (log.last_pruned, log.suspect) == (self.included, None)
            assert log.get_range(0, 99) == expected
            store.verify(log)
            if appends:
                expected += entries(1, log.last_id, term=2)
                log.append(expected[-1:])
            abandon(store)
            store = self.open()
        store.close()


@pytest.fixture(autouse=True)
def no_timed_flush(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mosaik.storage.framework.format.watermark.MAX_LAG", 1e9)


def discard(store: EngineStore, _: int) -> None:
    assert store.repairs.discard_covered(identity())
    assert not store.repairs.discard_covered(identity())


def mark_faulty(store: EngineStore, corrupt: int) -> None:
    assert store.repairs.mark_faulty(identity(), corrupt)


@pytest.mark.slow_variants
@pytest.mark.parametrize("remedy", [discard, mark_faulty])
@pytest.mark.parametrize("byte", [PAYLOAD, INDEX, LENGTH])
@pytest.mark.parametrize(
    ("per_segment", "covered", "corrupt"),
    [(1, 7, 7), (5, 7, 2), (5, 7, 6), (5, 10, 10), (COUNT, 7, 7), (5, COUNT, 11), (1, COUNT, 12)],
)
def test_log_opens_intact_after_covered_corruption_is_removed(
    tmp_path: Path,
    remedy: Callable[[EngineStore, int], None],
    byte: int,
    per_segment: int,
    covered: int,
    corrupt: int,
) -> None:
    stored = SnapshottedLog(tmp_path, per_segment, covered)
    stored.flip(corrupt, byte)
    store = stored.open()
    remedy(store, corrupt)
    stored.assert_pruned_and_intact(store)


@pytest.mark.parametrize("covered", [7, COUNT])
def test_discard_covered_updates_open_log_with_missing_segments(
    tmp_path: Path, covered: int
) -> None:
    stored = SnapshottedLog(tmp_path, 1, covered)
    del stored.disk.cache[LOG, 3], stored.disk.cache[LOG, 7]
    store = stored.open()
    log = store.log(identity())
    discard(store, 3)
    assert log.last_pruned == stored.included
    stored.assert_pruned_and_intact(store)


def test_discard_covered_reveals_entries_behind_corrupt_pruned_one(tmp_path: Path) -> None:
    stored = SnapshottedLog(tmp_path, 5, 7)
    store = stored.open()
    store.log(identity()).prune_prefix(7)
    assert not store.repairs.discard_covered(identity())
    store.close()
    stored.flip(6, LENGTH)
    store = stored.open()
    discard(store, 6)
    stored.assert_pruned_and_intact(store)


@pytest.mark.parametrize("head", [False, True])
def test_discard_covered_keeps_reporting_corruption_after_snapshot(
    tmp_path: Path, head: bool
) -> None:
    stored = SnapshottedLog(tmp_path, 5, 7)
    if head:
        stored.disk.cache[LOG, 6] = bytes(HEAD_SIZE) + stored.disk.cache[LOG, 6][HEAD_SIZE:]
    else:
        stored.flip(8, INDEX)
        stored.flip(6, INDEX)
    store = stored.open()
    discard(store, 6)
    with pytest.raises(CorruptEntry) as raised:
        store.log(identity()).get_range(0, 99)
    assert raised.value.index == 8
    assert store.repairs.repair(identity(), stored.run[7:])
    stored.assert_pruned_and_intact(store)


def test_discard_covered_does_not_hide_lost_end(tmp_path: Path) -> None:
    stored = SnapshottedLog(tmp_path, 1, 7)
    for index in range(6, COUNT + 1):
        del stored.disk.cache[LOG, index]
    store = stored.open()
    discard(store, 6)
    store.close()
    store = stored.open()
    with pytest.raises(CorruptEntry, match="12 entries were acknowledged") as raised:
        store.log(identity())
    assert raised.value.index == 8
    store.close()


def test_discard_covered_does_not_hide_lost_vote(tmp_path: Path) -> None:
    stored = SnapshottedLog(tmp_path, 1, 7)
    before = dict(stored.disk.cache)
    store = stored.open()
    log = store.log(identity())
    log.write(WriteBatch(hard_state=hard(log, term=3)))
    store.close()
    stored.disk.cache = before
    store = stored.open()
    with pytest.raises(CorruptEntry, match="lacks the last vote"):
        store.repairs.discard_covered(identity())
    store.close()


def test_discard_covered_without_snapshot_changes_nothing(tmp_path: Path) -> None:
    stored = StoredLog(tmp_path)
    store = stored.open()
    assert not store.repairs.discard_covered(identity())
    assert store.log(identity()).get_range(0, 99) == stored.run
    store.close()


@pytest.mark.parametrize("covered", [11, COUNT])
def test_open_discards_suspect_tail_that_snapshot_covers(tmp_path: Path, covered: int) -> None:
    stored = SnapshottedLog(tmp_path, COUNT, covered, watermark_lags=True)
    stored.flip(4, INDEX)
    stored.assert_pruned_and_intact(stored.open())


def test_open_keeps_part_of_suspect_tail_after_snapshot(tmp_path: Path) -> None:
    stored = SnapshottedLog(tmp_path, COUNT, 7, watermark_lags=True)
    stored.flip(8)
    stored.flip(4)
    for _ in range(2):
        store = stored.open()
        log = store.log(identity())
        assert (log.last_id, log.suspect) == (stored.included, IndexRange(8, COUNT))
        assert log.suspect_term == 2
        store.close()


def test_mark_faulty_after_snapshot_stops_at_snapshot_and_uses_its_configuration(
    tmp_path: Path,
) -> None:
    stored = SnapshottedLog(tmp_path, 1, 7)
    for index in (6, 7, 8):
        stored.flip(index)
    store = stored.open()
    assert store.repairs.mark_faulty(identity(), 8)
    log = store.log(identity())
    assert (log.last_id, log.suspect) == (stored.included, IndexRange(8, COUNT))
    log.append(stored.run[7:])
    stored.assert_pruned_and_intact(store)


@pytest.mark.slow_variants
@pytest.mark.parametrize("truncates", [False, True])
@pytest.mark.parametrize("byte", [PAYLOAD, INDEX])
@pytest.mark.parametrize("per_segment", [1, 5])
def test_prune_to_snapshot_does_not_need_its_last_entry(
    tmp_path: Path, per_segment: int, byte: int, truncates: bool
) -> None:
    stored = SnapshottedLog(tmp_path, per_segment, 7)
    stored.flip(7, byte)
    store = stored.open()
    log = store.log(identity())
    at = 9 if byte == PAYLOAD else COUNT
    rewrite: WriteBatch[Any] = WriteBatch(
        truncate_from=at, entries=stored.run[at - 1 :], prune_to=7
    )
    log.write(rewrite if truncates else WriteBatch(prune_to=7))
    stored.assert_pruned_and_intact(store)


def test_prune_to_corrupt_entry_before_snapshot_raises(tmp_path: Path) -> None:
    stored = SnapshottedLog(tmp_path, 1, 7)
    stored.flip(5)
    store = stored.open()
    with pytest.raises(CorruptEntry):
        store.log(identity()).prune_prefix(5)
    store.close()


def test_read_for_repair_returns_nothing_from_pruned_index(tmp_path: Path) -> None:
    stored = SnapshottedLog(tmp_path, 5, 7)
    store = stored.open()
    store.log(identity()).prune_prefix(7)
    found = [store.repairs.read_for_repair(identity(), first, 1 << 20) for first in (1, 7, 8)]
    assert found == [[], [], stored.run[7:]]
    store.close()


class CrashBeforeCommit(DiskEngine):
    def commit(self, changes: Sequence[Change]) -> None:
        if any(change.drop for change in changes):
            raise OSError("killed")
        super().commit(changes)


class CrashAfterCommit(DiskEngine):
    def commit(self, changes: Sequence[Change]) -> None:
        super().commit(changes)
        if any(change.drop for change in changes):
            raise OSError("killed")


@pytest.mark.slow_variants
@pytest.mark.parametrize("following", [0, 3])
@pytest.mark.parametrize("condition", ["intact", "suspect", "faulty"])
@pytest.mark.parametrize("engine", [CrashBeforeCommit, CrashAfterCommit, DiskEngine])
def test_install_is_atomic_across_crash(
    tmp_path: Path, engine: type[DiskEngine], condition: str, following: int
) -> None:
    stored = SnapshottedLog(tmp_path, 1, 3, watermark_lags=condition == "suspect")
    if condition == "suspect":
        stored.flip(COUNT)
    elif condition == "faulty":
        stored.mark_faulty(5).close()
    store = open_disk(stored.disk, tmp_path, engine=engine)
    log, run = store.log(identity()), entries(following, FAR, term=9)
    store.idle()
    expected = (log.hard_state, log.snapshot, log.last_id, log.suspect, log.get_range(0, 99))
    assert (log.suspect is None) == (condition == "intact")
    install: WriteBatch[Any] = WriteBatch(
        hard_state=hard(log, term=9), reset_to=FAR, entries=run, snapshot=snapshot_at(FAR)
    )
    if engine is DiskEngine:
        log.write(install)
    else:
        with pytest.raises(StoragePoisoned):
            log.write(install)
    if engine is not CrashBeforeCommit:
        assert install.hard_state is not None
        expected = (install.hard_state, install.snapshot, end_of(run) if run else FAR, None, run)
    abandon(store)
    for _ in range(2):  # The second open has the mark that the first one wrote.
        store = stored.open()
        log = store.log(identity())
        found = log.get_range(0, 1 << 50)
        assert (log.hard_state, log.snapshot, log.last_id, log.suspect, found) == expected
        store.close()


def test_prune_of_whole_log_keeps_suspect_tail(tmp_path: Path) -> None:
    stored = SnapshottedLog(tmp_path, 5, 7)
    store = stored.mark_faulty(8)
    store.log(identity()).prune_prefix(99)
    abandon(store)
    store = stored.open()
    log = store.log(identity())
    assert (log.last_id, log.suspect) == (stored.included, IndexRange(8, COUNT))
    log.append(stored.run[7:])
    stored.assert_pruned_and_intact(store)


class DeletesLittle(DiskEngine):
    """Has space to delete only two segments at a time."""

    def commit(self, changes: Sequence[Change]) -> None:
        below = changes[0].delete_below or 0
        if sum(log == LOG and 0 < first < below for log, first in self.disk.cache) > 2:
            raise StorageFull("no space for so large a deletion")
        super().commit(changes)


def test_full_store_prunes_in_steps_but_only_if_batch_does_nothing_else(tmp_path: Path) -> None:
    stored = SnapshottedLog(tmp_path, 1, 3)
    store = open_disk(stored.disk, tmp_path, engine=DeletesLittle)
    log, snapshot = store.log(identity()), snapshot_at(end_of(stored.run[:11]))
    with pytest.raises(StorageFull):
        log.write(WriteBatch(hard_state=hard(log, term=3), prune_to=11, snapshot=snapshot))
    assert (log.hard_state.term, log.last_pruned.index) == (2, 0)
    log.write(WriteBatch(prune_to=11, snapshot=snapshot))
    assert log.snapshot == snapshot
    stored.covered, stored.included = 11, snapshot.last_included
    stored.assert_pruned_and_intact(store)


def test_batch_that_contradicts_snapshot_is_invalid(tmp_path: Path) -> None:
    stored = SnapshottedLog(tmp_path, 5, 7)
    store = stored.open()
    log, ninth, run = store.log(identity()), end_of(stored.run[:9]), entries(2, FAR, term=9)
    other = snapshot_at(end_of(run[:1])._replace(checksum=1))
    batches: list[tuple[WriteBatch[Any], str]] = [
        (WriteBatch(snapshot=snapshot_at(FAR)), "but the log ends at 12"),
        (WriteBatch(truncate_from=9, snapshot=snapshot_at(ninth)), "but the log ends at 8"),
        (WriteBatch(snapshot=snapshot_at(ninth._replace(term=2))), "another log"),
        (WriteBatch(snapshot=snapshot_at(ninth._replace(checksum=1)), prune_to=10), "another log"),
        (WriteBatch(reset_to=FAR, snapshot=snapshot_at(FAR._replace(checksum=1))), "another log"),
        (WriteBatch(reset_to=FAR, entries=run, snapshot=other), "another log"),
        (WriteBatch(truncate_from=7), "removes committed entries"),
    ]
    for batch, message in batches:
        with pytest.raises(InvalidBatch, match=message):
            log.write(batch)
    assert log.get_range(0, 99) == stored.run
    store.close()


def test_reset_forgets_snapshot_unless_log_continues_it(tmp_path: Path) -> None:
    stored = SnapshottedLog(tmp_path, 5, 7)
    for reset_to, is_kept in ((stored.included, True), (LogId(), False)):
        store = stored.open()
        store.log(identity()).reset_to(reset_to)
        store.close()
        store = stored.open()
        assert (store.log(identity()).snapshot is not None) == is_kept
        store.close()


@pytest.mark.parametrize(
    ("index", "discards", "expected"),
    [(9, False, IndexRange(10, COUNT)), (9, True, None), (COUNT, False, None)],
)
def test_installed_snapshot_keeps_suspect_range_beyond_it(
    tmp_path: Path, index: int, discards: bool, expected: IndexRange | None
) -> None:
    stored = StoredLog(tmp_path, 1)
    stored.flip(5, PAYLOAD)
    store = stored.open()
    mark_faulty(store, 5)
    log, included = store.log(identity()), end_of(stored.run[:index])
    suspect_term, truncate_from = log.suspect_term, index + 1 if discards else None
    log.write(
        WriteBatch(reset_to=included, truncate_from=truncate_from, snapshot=snapshot_at(included))
    )
    for _ in range(2):
        log = store.log(identity())
        assert (log.last_id, log.suspect) == (included, expected)
        assert expected is None or log.suspect_term == suspect_term
        abandon(store)
        store = stored.open()
    log = store.log(identity())
    log.append([*stored.run[index:], *entries(1, end_of(stored.run), term=9)])
    assert log.suspect is None
    store.verify(log)
    store.close()


def install_at(included: LogId, following: Sequence[Any] = ()) -> WriteBatch[Any]:
    return WriteBatch(reset_to=included, entries=following, snapshot=snapshot_at(included))


@pytest.mark.slow_variants
@pytest.mark.parametrize("end", [7, 8, 11])
@pytest.mark.parametrize("byte", [PAYLOAD, INDEX])
@pytest.mark.parametrize("per_segment", [COUNT, 1, 3, 5])
def test_installed_snapshot_keeps_intact_entries_beyond_it(
    tmp_path: Path, per_segment: int, byte: int, end: int
) -> None:
    """They may be the last copies. The same batch appends the entries up to ``end``."""
    stored = StoredLog(tmp_path, per_segment)
    store = stored.mark_faulty(5, byte=byte)
    store.log(identity()).write(install_at(end_of(stored.run[:7]), stored.run[7:end]))
    for _ in range(2):
        log = store.log(identity())
        assert (log.last_id, log.suspect) == (end_of(stored.run[:end]), IndexRange(end + 1, COUNT))
        assert stored_entries(store, 8) == stored.run[7:]
        assert not [first for key, first in stored.disk.cache if key == LOG and 0 < first <= 7]
        abandon(store)
        store = stored.open()
    log = store.log(identity())
    log.append(stored.run[end:])
    assert (log.get_range(0, 99), log.suspect) == (stored.run[7:], None)
    store.verify(log)
    store.close()


@pytest.mark.parametrize("corrupt", [[5], [5, 8], [5, *range(8, COUNT + 1)]])
@pytest.mark.parametrize("installs", [False, True])
def test_tail_beyond_watermark_is_kept_if_it_has_intact_entries(
    tmp_path: Path, installs: bool, corrupt: list[int]
) -> None:
    """The watermark lags, so these entries may have been acknowledged too."""
    stored = SnapshottedLog(tmp_path, COUNT, 2, watermark_lags=True)
    blob = bytearray(stored.disk.cache[LOG, 2])
    for index in corrupt:
        blob[blob.index(stored.run[index - 1].sealed) + PAYLOAD] ^= 1
    stored.disk.cache[LOG, 2] = bytes(blob)
    store = stored.open()
    log = store.log(identity())
    assert log.suspect == IndexRange(5, COUNT)
    log.write(
        install_at(end_of(stored.run[:7])) if installs else WriteBatch(entries=stored.run[4:7])
    )
    abandon(store)
    store = stored.open()
    assert store.log(identity()).suspect == IndexRange(8, COUNT)
    intact = [] if COUNT in corrupt else stored.run[8:]
    assert stored_entries(store, 9) == intact
    assert store.catalog.get(LOG).faulty_index == (8 if intact else 0)
    store.close()


@pytest.mark.parametrize("index", [3, 7])
def test_installed_snapshot_discards_entries_of_another_branch(tmp_path: Path, index: int) -> None:
    """The snapshot conflicts with a readable entry, or the next stored entry does not continue it."""
    stored = StoredLog(tmp_path)
    store = stored.mark_faulty(5)
    stored.flip(4)
    store.log(identity()).write(install_at(LogId(3, index, 77)))
    assert stored_entries(store, 9) == []
    store.close()


def test_install_within_segment_with_corrupt_head_keeps_suspect_range(tmp_path: Path) -> None:
    stored = StoredLog(tmp_path, 4)
    stored.flip(9, -1)
    store = stored.open()
    assert store.repairs.mark_faulty(identity(), 9)
    log = store.log(identity())
    log.write(install_at(end_of(stored.run[:10])))
    store.close()
    store = stored.open()
    assert store.log(identity()).suspect == log.suspect
    store.close()


class CrashAtInstall(DiskEngine):
    """Is killed just before or after it commits a change that deletes the start of the log."""

    commits = False

    def commit(self, changes: Sequence[Change]) -> None:
        installs = any(change.drop or change.delete_below for change in changes)
        if self.commits or not installs:
            super().commit(changes)
        if installs:
            raise OSError("killed")


@pytest.mark.parametrize("commits", [False, True])
def test_crash_during_install_keeps_intact_entries_beyond_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, commits: bool
) -> None:
    monkeypatch.setattr(CrashAtInstall, "commits", commits)
    stored = StoredLog(tmp_path, 5)
    stored.mark_faulty(5).close()
    store = open_disk(stored.disk, tmp_path, engine=CrashAtInstall)
    with pytest.raises(StoragePoisoned):
        store.log(identity()).write(install_at(end_of(stored.run[:7])))
    abandon(store)
    store = stored.open()
    assert store.log(identity()).suspect == IndexRange(8 if commits else 5, COUNT)
    assert stored_entries(store, 8) == stored.run[7:]
    store.close()


def test_offline_repair_restores_entries_kept_beyond_installed_snapshot(tmp_path: Path) -> None:
    stored = StoredLog(tmp_path, 5)
    store = stored.mark_faulty(5)
    store.log(identity()).write(install_at(end_of(stored.run[:7])))
    store.close()
    store = stored.open()
    assert clear_faulty(store, LOG)
    log = store.log(identity())
    assert (log.get_range(0, 99), log.suspect) == (stored.run[7:], None)
    store.verify(log)
    store.close()


def assert_install_keeps_readable_entries(path: Path, per_segment: int, byte: int) -> None:
    """Try each snapshot from the first corrupt entry on, with each later entry corrupt too."""
    for second, covered in product(range(6, COUNT + 1), range(5, COUNT)):
        stored = StoredLog(path / f"{second}-{covered}", per_segment)
        store = stored.mark_faulty(5, second, byte=byte)
        later = [each for each in stored.run[covered:] if stored_entries(store, each.index)]
        store.log(identity()).write(install_at(end_of(stored.run[:covered])))
        abandon(store)
        store = stored.open()
        lost = [each.index for each in later if stored_entries(store, each.index)[:1] != [each]]
        store.close()
        assert not lost, (second, covered)


@pytest.mark.slow
@pytest.mark.parametrize("byte", [PAYLOAD, INDEX, LENGTH])
@pytest.mark.parametrize("per_segment", [COUNT, 1, 3, 5])
def test_installed_snapshot_keeps_readable_entries_around_second_corrupt_one(
    tmp_path: Path, per_segment: int, byte: int
) -> None:
    assert_install_keeps_readable_entries(tmp_path, per_segment, byte)


def test_planted_bug_that_installs_snapshot_over_whole_log_is_caught(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    skips(_Draft.keep_later_entries).plant(monkeypatch)
    with pytest.raises(AssertionError, match=r"\(6, 5\)"):
        assert_install_keeps_readable_entries(tmp_path, 1, PAYLOAD)
