"""Behavior that is specific to this store: torn frames, corrupt frames, and compaction."""

from __future__ import annotations

import errno
import os
import resource
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from mosaik_storage_file import FileLogStore, FileOptions

from mosaik.errors import CorruptEntry, StorageFull, StorageMismatch
from mosaik.storage import Change, Location, Size

LOG, OTHER = b"a" * 32, b"b" * 32
ALWAYS = FileOptions(compact_at=1, compact_above=Size(0))
Open = Callable[..., FileLogStore]


def connect(path: Path, options: FileOptions) -> FileLogStore:
    store = FileLogStore(path)
    store.backend_open(Location(url=store.url, path=path), options)
    return store


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "store.log"


@pytest.fixture
def open_(path: Path) -> Iterator[Open]:
    opened: list[FileLogStore] = []

    def opener(options: FileOptions | None = None) -> FileLogStore:
        store = connect(path, options or FileOptions())
        store.backend_sync()
        opened.append(store)
        return store

    yield opener
    for store in opened:
        store.backend_close()


def put(store: FileLogStore, first: int, blob: bytes, **more: Any) -> None:
    store.backend_commit([Change(log=LOG, segments=[(first, blob)], **more)])


def stored(store: FileLogStore) -> list[tuple[int, bytes]]:
    return store.backend_segments(LOG, 0, 1 << 62, 1 << 62)


def test_committed_changes_survive_reopening(open_: Open) -> None:
    store = open_()
    put(store, 1, b"one", meta=b"meta")
    put(store, 5, b"five")
    put(store, 9, b"nine", delete_from=5, delete_below=1)
    store.backend_commit([Change(log=OTHER, meta=b"x"), Change(log=LOG, delete_below=1)])
    store.backend_close()
    store = open_()
    assert stored(store) == [(1, b"one"), (9, b"nine")]
    assert store.backend_last_segment(LOG) == (9, b"nine")
    assert (store.backend_meta(LOG), sorted(store.backend_logs())) == (b"meta", [LOG, OTHER])
    store.backend_commit([Change(log=LOG, drop=True, meta=b"")])
    assert (stored(store), store.backend_last_segment(LOG), store.backend_meta(LOG)) == (
        [],
        None,
        None,
    )
    assert store.backend_logs() == [OTHER]


def test_segments_start_with_the_one_that_may_hold_the_first_index(open_: Open) -> None:
    store = open_()
    for first in (10, 20, 30):
        put(store, first, b"0123456789")
    assert [first for first, _ in store.backend_segments(LOG, 25, 25, 100)] == [20]
    assert [first for first, _ in store.backend_segments(LOG, 5, 20, 100)] == [10, 20]
    assert [first for first, _ in store.backend_segments(LOG, 10, 99, 15)] == [10, 20]
    assert [first for first, _ in store.backend_segments(LOG, 99, 99, 0)] == [30]


@pytest.mark.parametrize("cut", [1, 10, 24, 30])
def test_open_drops_torn_last_frame(open_: Open, path: Path, cut: int) -> None:
    store = open_()
    put(store, 1, b"one")
    whole = path.read_bytes()
    put(store, 2, b"two")
    torn = path.read_bytes()[:-cut]
    store.backend_close()
    path.write_bytes(torn)
    store = open_()
    assert stored(store) == [(1, b"one")]
    put(store, 2, b"other")
    store.backend_close()
    assert path.read_bytes().startswith(whole)
    assert stored(open_()) == [(1, b"one"), (2, b"other")]


def test_torn_last_frame_stays_in_the_file_until_the_next_write(open_: Open, path: Path) -> None:
    store = open_()
    put(store, 1, b"one")
    put(store, 2, b"two")
    store.backend_close()
    torn = path.read_bytes()[:-30]
    path.write_bytes(torn)
    connect(path, FileOptions()).backend_close()
    assert path.read_bytes() == torn


def test_open_refuses_any_flipped_bit_before_the_last_frame(open_: Open, path: Path) -> None:
    store = open_()
    put(store, 1, b"one")
    put(store, 2, b"two")
    store.backend_close()
    content = path.read_bytes()
    last = content.rindex(content[24:32])  # the marker of the frame that close() wrote
    for at in range(last):
        path.write_bytes(content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :])
        with pytest.raises((CorruptEntry, StorageMismatch)):
            open_()
        with pytest.raises((CorruptEntry, StorageMismatch)):
            open_()  # the first attempt did not hide the corruption


def test_frames_inside_a_segment_are_not_taken_for_real_ones(
    open_: Open, path: Path, tmp_path: Path
) -> None:
    """A torn frame that contains the whole file of another store is still just torn."""
    other = connect(tmp_path / "other.log", FileOptions())
    for first in range(9):
        put(other, first, b"x")
    other.backend_close()
    store = open_()
    put(store, 1, b"one")
    put(store, 2, (tmp_path / "other.log").read_bytes())
    torn = path.read_bytes()[:-1]
    store.backend_close()
    path.write_bytes(torn)
    assert stored(open_()) == [(1, b"one")]


def test_open_refuses_newer_format(open_: Open, path: Path) -> None:
    open_().backend_close()
    path.write_bytes(path.read_bytes().replace(b"mosaikf1", b"mosaikf2"))
    with pytest.raises(StorageMismatch, match="mosaikf2"):
        open_()


def test_compaction_bounds_the_file_size_and_keeps_live_data(open_: Open, path: Path) -> None:
    store = open_(FileOptions(compact_above=Size(10_000)))
    store.backend_commit(
        [Change(log=OTHER, meta=b"other", segments=[(n, b"y") for n in range(40)])]
    )
    for first in range(200):
        put(store, first, b"x" * 1000, delete_below=first - 1, meta=b"m%d" % first)
    assert path.stat().st_size < 13_000
    assert [first for first, _ in stored(store)] == [198, 199]
    store.backend_close()
    store = open_()
    assert [first for first, _ in stored(store)] == [198, 199]
    assert store.backend_meta(LOG) == b"m199"
    assert store.backend_segments(OTHER, 0, 99, 999) == [(n, b"y") for n in range(40)]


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
    store.backend_close()
    assert [first for first, _ in stored(open_())] == [1, 2, 3]


@pytest.mark.parametrize("error", [errno.ENOSPC, errno.EIO])
def test_failed_compaction_keeps_the_old_file(
    open_: Open, path: Path, monkeypatch: pytest.MonkeyPatch, error: int
) -> None:
    store = open_(ALWAYS)
    put(store, 1, b"one")

    def fail(descriptor: int) -> None:
        raise OSError(error, os.strerror(error))

    with monkeypatch.context() as broken:
        broken.setattr(os, "fsync", fail)
        if error == errno.ENOSPC:
            put(store, 2, b"two")
        else:
            # the framework would poison the store
            with pytest.raises(OSError, match="Input/output"):
                put(store, 2, b"two")
    assert not path.with_name("store.log.new").exists()
    store.backend_close()
    assert stored(open_())[:1] == [(1, b"one")]
    assert len(stored(open_())) == (2 if error == errno.ENOSPC else 1)
