"""Behavior that is specific to this store: torn frames, corrupt frames, and compaction."""

import errno
import os
import resource
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from mosaik_storage_file import FileLogStore

from mosaik.errors import CorruptEntry, StorageFull, StorageMismatch
from mosaik.storage import Batch

Open = Callable[..., FileLogStore]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "store.log"


@pytest.fixture
def open_(path: Path) -> Iterator[Open]:
    opened: list[FileLogStore] = []

    def opener(at: Path = path, **options: Any) -> FileLogStore:
        store = FileLogStore(at, **options)
        store.open()
        opened.append(store)
        return store

    yield opener
    for store in opened:
        store.close()


def put(store: FileLogStore, index: int, data: bytes) -> None:
    store.write(Batch(entries=[(index, data)], state=b"state"))


def stored(store: FileLogStore) -> list[tuple[int, bytes]]:
    return store.read(0, 1 << 62)


def test_batches_survive_reopening(open_: Open) -> None:
    store = open_()
    assert store.state() is None
    store.write(Batch(entries=[(1, b"one"), (5, b"five"), (9, b"nine")], state=b"first"))
    store.write(Batch(delete=[(5, 9)], entries=[(9, b"other")], state=b"second"))
    store.close()
    store = open_()
    assert (stored(store), store.state()) == ([(1, b"one"), (9, b"other")], b"second")


def test_repeated_state_record_is_stored_once(open_: Open, path: Path) -> None:
    store = open_()
    for index in range(3):
        put(store, index, b"x")
    store.close()
    assert path.read_bytes().count(b"state") == 1
    assert open_().state() == b"state"


@pytest.mark.parametrize("cut", [1, 10, 24, 30])
def test_open_drops_torn_last_frame(open_: Open, path: Path, cut: int) -> None:
    store = open_()
    put(store, 1, b"one")
    whole = path.read_bytes()
    put(store, 2, b"two")
    torn = path.read_bytes()[:-cut]
    store.close()
    path.write_bytes(torn)
    store = open_()
    assert stored(store) == [(1, b"one")]
    put(store, 2, b"other")
    store.close()
    assert path.read_bytes().startswith(whole)
    assert stored(open_()) == [(1, b"one"), (2, b"other")]


def test_torn_last_frame_stays_in_the_file_until_the_next_write(open_: Open, path: Path) -> None:
    store = open_()
    put(store, 1, b"one")
    put(store, 2, b"two")
    store.close()
    torn = path.read_bytes()[:-30]
    path.write_bytes(torn)
    open_().close()
    assert path.read_bytes() == torn


def test_open_refuses_any_flipped_bit_before_the_last_frame(open_: Open, path: Path) -> None:
    store = open_()
    put(store, 1, b"one")
    put(store, 2, b"two")
    store.close()
    content = path.read_bytes()
    last = content.rindex(content[24:32])  # the marker of the frame that close() wrote
    for at in range(last):
        path.write_bytes(content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :])
        with pytest.raises((CorruptEntry, StorageMismatch)):
            open_()
        with pytest.raises((CorruptEntry, StorageMismatch)):
            open_()  # the first attempt did not hide the corruption


def test_frames_inside_an_entry_are_not_taken_for_real_ones(
    open_: Open, path: Path, tmp_path: Path
) -> None:
    """A torn frame that contains the whole file of another store is still just torn."""
    other = open_(tmp_path / "other.log")
    for first in range(9):
        put(other, first, b"x")
    other.close()
    store = open_()
    put(store, 1, b"one")
    put(store, 2, (tmp_path / "other.log").read_bytes())
    torn = path.read_bytes()[:-1]
    store.close()
    path.write_bytes(torn)
    assert stored(open_()) == [(1, b"one")]


def test_open_refuses_newer_format(open_: Open, path: Path) -> None:
    open_().close()
    path.write_bytes(path.read_bytes().replace(b"mosaikf2", b"mosaikf3"))
    with pytest.raises(StorageMismatch, match="mosaikf3"):
        open_()


def test_compaction_bounds_the_file_size_and_keeps_live_data(open_: Open, path: Path) -> None:
    store = open_(compact_above=10_000)
    kept = [(index, b"y") for index in range(1000, 1040)]
    store.write(Batch(entries=kept, state=b"state"))
    for index in range(1, 200):
        entries = [(index, b"x" * 1000)]
        store.write(Batch(delete=[(0, index - 1)], entries=entries, state=b"%d" % index))
    assert path.stat().st_size < 13_000
    store.close()
    store = open_()
    assert (stored(store), store.state()) == ([(199, b"x" * 1000), *kept], b"199")


def test_commit_on_full_disk_has_no_effect(open_: Open, path: Path) -> None:
    store = open_()
    put(store, 1, b"one")
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (path.stat().st_size + 100, limits[1]))
    try:
        with pytest.raises(StorageFull):
            put(store, 2, b"x" * 1000)
        put(store, 2, b"2")  # a small write still fits
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    put(store, 3, b"x" * 1000)
    store.close()
    assert [first for first, _ in stored(open_())] == [1, 2, 3]


@pytest.mark.parametrize("error", [errno.ENOSPC, errno.EIO])
def test_failed_compaction_keeps_the_old_file(
    open_: Open, path: Path, monkeypatch: pytest.MonkeyPatch, error: int
) -> None:
    store = open_(compact_at=1, compact_above=0)
    put(store, 1, b"one")

    def fail(descriptor: int) -> None:
        raise OSError(error, os.strerror(error))

    with monkeypatch.context() as broken:
        broken.setattr(os, "fsync", fail)
        if error == errno.ENOSPC:
            put(store, 2, b"two")
        else:
            # mosaik would open the store again
            with pytest.raises(OSError, match="Input/output"):
                put(store, 2, b"two")
    assert not path.with_name("store.log.new").exists()
    store.close()
    assert stored(open_())[:1] == [(1, b"one")]
    assert len(stored(open_())) == (2 if error == errno.ENOSPC else 1)
