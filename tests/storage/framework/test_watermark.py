"""Tests of the watermark: its file survives torn writes, and a mark is never too high."""

import errno
import os
import stat
from contextlib import closing
from pathlib import Path

import pytest

from mosaik._system.files import write_at
from mosaik._system.syncs import sync_data
from mosaik.errors import (
    CorruptEntry,
    StorageFull,
    StorageMismatch,
    StoragePoisoned,
)
from mosaik.primitives.hard_state import CommitHint, LogId, WriteBatch
from mosaik.storage.framework.format import watermark
from mosaik.storage.framework.format.watermark import SLOT_SIZE, Header, Mark, Watermark
from tests.platforms import needs_posix
from tests.storage.support import Disk, abandon, end_of, entries, identity, open_disk

HEADER = Header(b"s" * 16)
A, B = b"a" * 32, b"b" * 32


def reopen(path: Path) -> Watermark:
    reopened = Watermark.open(path)
    assert reopened is not None
    return reopened


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "mark"


def test_hint_survives_later_marks_and_a_rewrite_and_ends_with_its_mark(path: Path) -> None:
    mark, hint = Watermark.create(path, HEADER), CommitHint(b"c" * 32, LogId(1, 9, 2))
    mark.acknowledge(A, Mark(LogId(1, 10, 3)))
    mark.flush()
    mark.set_hint(A, hint)
    mark.set_hint(B, hint)  # This log has been deleted.
    mark.flush()
    mark.acknowledge(A, Mark(LogId(1, 12, 5)))
    mark.flush()
    mark.lower(A, Mark(LogId(1, 11, 4)))
    with closing(reopen(path)) as reopened:
        assert (reopened.logs, reopened.hint(A)) == ([A], hint)
    mark.rewrite()
    mark.close()
    with closing(reopen(path)) as reopened:
        assert (reopened.mark(A), reopened.hint(A)) == (Mark(LogId(1, 11, 4)), hint)
        reopened.remove(A)
        assert reopened.hint(A) == CommitHint()


def test_flushed_marks_survive_reopening(path: Path) -> None:
    mark = Watermark.create(path, HEADER)
    assert not mark.has_marks
    mark.acknowledge(A, Mark(LogId(1, 10, 3)))
    mark.acknowledge(B, Mark(LogId(2, 20, 4)))
    mark.flush()
    mark.acknowledge(A, Mark(LogId(1, 11, 5)))
    mark.close()
    reopened = reopen(path)
    assert reopened.header == HEADER
    assert reopened.has_marks
    assert reopened.mark(A) == Mark(LogId(1, 10, 3))  # The pending mark was not flushed.
    assert reopened.mark(B) == Mark(LogId(2, 20, 4))
    assert reopened.mark(b"c" * 32) == Mark()


@needs_posix("fsync of a directory")
@pytest.mark.usefixtures("plain_fsync")
def test_create_syncs_file_then_renames_then_syncs_directory(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps: list[str] = []
    fsync, rename = os.fsync, Path.replace

    def synced(descriptor: int) -> None:
        steps.append("directory" if stat.S_ISDIR(os.fstat(descriptor).st_mode) else "file")
        fsync(descriptor)

    def renamed(old: Path, new: Path) -> Path:
        steps.append("name")
        return rename(old, new)

    monkeypatch.setattr(os, "fsync", synced)
    monkeypatch.setattr(Path, "replace", renamed)
    Watermark.create(path, HEADER).close()
    assert steps == ["file", "name", "directory"]


def test_unchanged_marks_are_not_written(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    mark = Watermark.create(path, HEADER)
    mark.acknowledge(A, Mark(LogId(1, 10, 3)))
    mark.flush()
    monkeypatch.setattr(watermark, "write_at", None)
    mark.acknowledge(A, Mark(LogId(1, 10, 3)))
    mark.flush()
    mark.lower(A, Mark(LogId(1, 10, 3)))
    mark.lower(B, Mark(LogId()))
    mark.close()


def test_open_returns_none_without_file(path: Path) -> None:
    assert Watermark.open(path) is None


def test_torn_write_leaves_previous_mark(path: Path) -> None:
    mark = Watermark.create(path, HEADER)
    for index in (1, 2, 3):
        mark.acknowledge(A, Mark(LogId(1, index, index)))
        mark.flush()
    mark.close()
    content = bytearray(path.read_bytes())
    for slot, expected in ((3, 2), (2, 3)):  # The third mark is in slot 1 of the pair.
        torn = content.copy()
        torn[slot * SLOT_SIZE + 50 : (slot + 1) * SLOT_SIZE] = b"\xff" * (SLOT_SIZE - 50)
        path.write_bytes(torn)
        assert reopen(path).mark(A).last_id.index == expected
    both = content.copy()
    both[2 * SLOT_SIZE + 20] ^= 1
    both[3 * SLOT_SIZE + 20] ^= 1
    path.write_bytes(both)
    with pytest.raises(CorruptEntry, match="both copies"):
        Watermark.open(path)


def test_torn_first_write_leaves_no_mark(path: Path) -> None:
    mark = Watermark.create(path, HEADER)
    mark.acknowledge(A, Mark(LogId(1, 1, 1)))
    mark.flush()
    mark.close()
    content = bytearray(path.read_bytes())
    content[3 * SLOT_SIZE + 30] ^= 1
    path.write_bytes(content)
    assert reopen(path).mark(A) == Mark()
    path.write_bytes(content[: 3 * SLOT_SIZE])
    assert reopen(path).mark(A) == Mark()


def test_slot_with_maximum_sequence_number_is_ignored(path: Path) -> None:
    mark = Watermark.create(path, HEADER)
    mark.acknowledge(A, Mark(LogId(1, 10, 3)))
    mark._pair(A).sequence = (1 << 64) - 2
    mark.flush()
    mark.close()
    reopened = reopen(path)
    reopened.acknowledge(A, Mark(LogId(1, 11, 3)))
    reopened.flush()
    reopened.close()
    assert reopen(path).mark(A) == Mark(LogId(1, 11, 3))


def test_slots_of_removed_log_are_reused(path: Path) -> None:
    mark = Watermark.create(path, HEADER)
    for log in (A, B):
        mark.acknowledge(log, Mark(LogId(1, 1, 1)))
        mark.flush()
    size = path.stat().st_size
    mark.remove(A)
    mark.remove(A)
    mark.acknowledge(b"c" * 32, Mark(LogId(3, 3, 3)))
    mark.flush()
    mark.close()
    assert path.stat().st_size == size
    reopened = reopen(path)
    assert reopened.mark(A) == Mark()
    assert reopened.mark(b"c" * 32) == Mark(LogId(3, 3, 3))


def test_open_refuses_file_that_is_no_watermark(path: Path) -> None:
    path.write_bytes(b"hello" * 100)
    with pytest.raises(CorruptEntry):
        Watermark.open(path)


def test_open_refuses_newer_format(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watermark, "FORMAT", 2)
    Watermark.create(path, HEADER).close()
    monkeypatch.undo()
    with pytest.raises(StorageMismatch, match="format 2"):
        Watermark.open(path)


def test_pending_mark_is_overdue_after_max_lag(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = [100.0]
    monkeypatch.setattr(
        "mosaik.storage.framework.format.watermark.time.monotonic", lambda: clock[0]
    )
    mark = Watermark.create(path, HEADER)
    assert not mark.is_overdue
    mark.acknowledge(A, Mark(LogId(1, 1, 1)))
    clock[0] += watermark.MAX_LAG / 2
    mark.acknowledge(A, Mark(LogId(1, 2, 1)))
    assert not mark.is_overdue
    clock[0] += watermark.MAX_LAG / 2
    assert mark.is_overdue
    mark.flush()
    assert not mark.is_overdue
    mark.close()


def test_commit_flushes_overdue_mark(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = [100.0]
    monkeypatch.setattr(
        "mosaik.storage.framework.format.watermark.time.monotonic", lambda: clock[0]
    )
    disk = Disk()
    store = open_disk(disk, tmp_path)
    log = store.log(identity())
    log.append(entries(3))
    clock[0] += watermark.MAX_LAG
    log.append(entries(1, log.last_id))
    abandon(store)
    mark = reopen(tmp_path / "mosaik.watermark")
    assert mark.mark(identity().group).last_id.index == 3
    mark.close()


def test_opening_a_log_marks_its_recovered_entries(tmp_path: Path) -> None:
    disk = Disk()
    store = open_disk(disk, tmp_path)
    store.log(identity()).append(entries(3))
    abandon(store)
    store = open_disk(disk, tmp_path)
    store.log(identity())
    store.close()
    mark = reopen(tmp_path / "mosaik.watermark")
    assert mark.mark(identity().group).last_id.index == 3
    mark.close()


def assert_truncation_causes_no_alarm(path: Path) -> None:
    """Assert that a log opens after a crash before or after a truncation below its mark."""
    disk = Disk()
    store = open_disk(disk, path)
    log = store.log(identity())
    run = entries(10)
    log.append(run)
    store.idle()
    before = dict(disk.cache)
    log.write(WriteBatch(truncate_from=4, entries=entries(2, end_of(run[:3]), term=2)))
    after = dict(disk.cache)
    abandon(store)
    for pages in (after, before):
        disk.cache = dict(pages)
        store = open_disk(disk, path)
        assert store.log(identity()).suspect is None
        abandon(store)


def test_crash_around_truncation_causes_no_false_alarm(tmp_path: Path) -> None:
    assert_truncation_causes_no_alarm(tmp_path)


def test_planted_bug_that_does_not_lower_mark_is_caught(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Planted bug: the watermark is left as it was when entries below it are removed.
    def skip_lower(mark: Watermark, log: bytes, to: Mark) -> None:
        pass

    monkeypatch.setattr(Watermark, "lower", skip_lower)
    with pytest.raises(CorruptEntry):
        assert_truncation_causes_no_alarm(tmp_path)


def assert_repeated_truncation_causes_no_alarm(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Assert that a log opens after this sequence of failures.

    A process is killed between writing and syncing the lowered mark. The next process repeats the
    truncation, and then the power fails.
    """
    disk, file = Disk(), path / "mosaik.watermark"
    store = open_disk(disk, path)
    store.log(identity()).append(entries(20))
    store.idle()
    durable = file.read_bytes()
    abandon(store)
    store = open_disk(disk, path)
    log = store.log(identity())
    sync = sync_data

    def killed(_: int) -> None:
        raise KeyboardInterrupt

    def synced(descriptor: int) -> None:
        nonlocal durable
        sync(descriptor)
        durable = file.read_bytes()

    monkeypatch.setattr(watermark, "sync_data", killed)
    with pytest.raises(KeyboardInterrupt):
        log.truncate(11)
    abandon(store)
    monkeypatch.setattr(watermark, "sync_data", synced)
    store = open_disk(disk, path)
    store.log(identity()).truncate(11)
    abandon(store)
    disk.lose_power()
    file.write_bytes(durable)
    store = open_disk(disk, path)
    assert store.log(identity()).last_id.index == 10
    abandon(store)


def test_repeated_truncation_after_kill_causes_no_false_alarm(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert_repeated_truncation_causes_no_alarm(tmp_path, monkeypatch)


def test_planted_bug_that_skips_sync_on_open_is_caught(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def skip_sync(_: Watermark) -> None:
        """Planted bug: assume that the file's contents are on the disk."""

    monkeypatch.setattr(Watermark, "sync", skip_sync)
    with pytest.raises(CorruptEntry, match="20 entries were acknowledged"):
        assert_repeated_truncation_causes_no_alarm(tmp_path, monkeypatch)


def test_truncation_after_partial_flush_causes_no_false_alarm(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The flush wrote one log's mark, and then found no space for the mark of a new log."""
    disk, write = Disk(), write_at
    store = open_disk(disk, tmp_path)
    log = store.log(identity("a"))
    log.append(entries(10))
    store.log(identity("b")).append(entries(1))

    def full(descriptor: int, content: bytes, at: int) -> int:
        if at + len(content) > os.fstat(descriptor).st_size:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return write(descriptor, content, at)

    with monkeypatch.context() as patch:
        patch.setattr(watermark, "write_at", full)
        with pytest.raises(StorageFull):
            store.idle()
    log.truncate(6)
    abandon(store)
    store = open_disk(disk, tmp_path)
    assert store.log(identity("a")).last_id.index == 5
    store.close()


@pytest.mark.parametrize("last_pruned", [LogId(), LogId(5, 10, 99), LogId(5, 50, 99)])
def test_crash_around_reset_causes_no_false_alarm(tmp_path: Path, last_pruned: LogId) -> None:
    disk = Disk()
    store = open_disk(disk, tmp_path)
    log = store.log(identity())
    log.append(entries(10))
    store.idle()
    before = dict(disk.cache)
    log.write(WriteBatch(reset_to=last_pruned, truncate_from=last_pruned.index))
    after = dict(disk.cache)
    abandon(store)
    for pages in (after, before):
        disk.cache = dict(pages)
        store = open_disk(disk, tmp_path)
        store.log(identity())
        abandon(store)


def test_crash_around_deletion_causes_no_false_alarm(tmp_path: Path) -> None:
    disk = Disk()
    store = open_disk(disk, tmp_path)
    log = store.log(identity())
    log.append(entries(10))
    store.idle()
    before = dict(disk.cache)
    log.delete()
    after = dict(disk.cache)
    abandon(store)
    for pages in (after, before):
        disk.cache = dict(pages)
        store = open_disk(disk, tmp_path)
        store.log(identity())
        abandon(store)


def test_failed_flush_poisons_store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = open_disk(Disk(), tmp_path)
    log = store.log(identity())
    log.append(entries(1))

    def fail(_: int) -> None:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(watermark, "sync_data", fail)
    with pytest.raises(StoragePoisoned):
        store.idle()
    assert store.poisoned is not None


def _disk_full(*_: object) -> int:
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


@pytest.mark.parametrize("call", ["write_at", "sync_data"])
def test_log_keeps_its_slots_if_deletion_fails_on_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    disk = Disk()
    store = open_disk(disk, tmp_path)
    other, log = store.log(identity("other")), store.log(identity())
    for each in (other, log):
        each.append(entries(10))
        store.idle()
    other.delete()  # Frees another pair of slots.
    with monkeypatch.context() as patch:
        patch.setattr(watermark, call, _disk_full)
        with pytest.raises(StorageFull):
            log.delete()
    log.truncate(6)
    store.close()
    mark = reopen(tmp_path / "mosaik.watermark")
    assert mark.mark(identity().group).last_id.index == 5
    mark.close()
    store = open_disk(disk, tmp_path)
    assert store.log(identity()).last_id.index == 5
    store.close()


@pytest.mark.parametrize("call", ["write_at", "sync_data"])
def test_truncation_on_full_disk_restores_mark(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    store = open_disk(Disk(), tmp_path)
    log = store.log(identity())
    log.append(entries(10))
    store.idle()
    with monkeypatch.context() as patch:
        patch.setattr(watermark, call, _disk_full)
        with pytest.raises(StorageFull):
            log.truncate(3)
    store.idle()
    mark = reopen(tmp_path / "mosaik.watermark")
    assert mark.mark(identity().group).last_id.index == 10
    mark.close()
    store.close()


@pytest.mark.parametrize("call", ["write_at", "sync_data"])
def test_retried_lower_syncs_the_mark(
    path: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    mark = Watermark.create(path, HEADER)
    mark.acknowledge(A, Mark(LogId(1, 10, 3)))
    mark.flush()
    with monkeypatch.context() as patch:
        patch.setattr(watermark, call, _disk_full)
        with pytest.raises(OSError, match="No space"):
            mark.lower(A, Mark(LogId(1, 2, 3)))
    synced: list[int] = []
    sync = sync_data

    def syncs(descriptor: int) -> None:
        synced.append(descriptor)
        sync(descriptor)

    monkeypatch.setattr(watermark, "sync_data", syncs)
    mark.lower(A, Mark(LogId(1, 2, 3)))
    assert synced, "the lowered mark was not synced"
    mark.close()
    assert reopen(path).mark(A).last_id.index == 2


def test_watermark_is_closed_even_if_last_write_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_disk(Disk(), tmp_path)
    store.log(identity()).append(entries(1))
    mark = store._watermark
    assert mark is not None
    monkeypatch.setattr(watermark, "write_at", _disk_full)
    with pytest.raises(StorageFull, match="no space"):
        store.close()
    assert mark._descriptor < 0
