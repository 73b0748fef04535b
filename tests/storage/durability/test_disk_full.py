"""Tests with a real full disk, which must refuse writes and lose nothing, and an unwritable directory."""

import os
import shutil
from collections.abc import Generator, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from mosaik.errors import CorruptEntry, StorageFull, StorageUnavailable
from mosaik.primitives.hard_state import SnapshotRef, WriteBatch
from mosaik.storage import GroupLog, open_storage
from tests.storage.stores import child, require, url_of
from tests.storage.support import PEER, entries, identity
from tests.support.volumes import Resize, disk

#: RocksDB's default write buffer is too large for the small disk.
QUERY = {"rocksdb": "write_buffer=64KiB"}
SIZE = 400


@pytest.fixture
def small(tmp_path: Path) -> Generator[tuple[Path, Resize]]:
    """Provide a 6 MiB file system and the function that resizes it."""
    place = tmp_path / "disk"
    with disk(place, "6m") as resize:
        yield place, resize


def assert_store_holds(backend: str, directory: Path, acknowledged: Sequence[int]) -> None:
    """Assert that the reopened store has all acknowledged entries, and only entries that were written."""
    url = url_of(backend, directory, QUERY.get(backend, ""))
    with closing(open_storage(url, peer=PEER)) as store:
        log = store.log(identity())
        assert log.last_id.index >= acknowledged[-1]
        assert log.get_range(0, log.last_id.index) == entries(log.last_id.index)


def numbers(lines: Sequence[str], word: str) -> list[int]:
    return [int(line.split()[-1]) for line in lines if line.startswith(word)]


@pytest.mark.root
@pytest.mark.slow
def test_full_disk_refuses_writes_until_there_is_space(
    durable_backend: str, small: tuple[Path, Resize]
) -> None:
    place, resize = small
    query = QUERY.get(durable_backend, "")
    with child("append", durable_backend, str(place), "0", str(SIZE), query) as writer:
        lines = writer.until("failed")
        acknowledged = numbers(lines, "ack")
        assert len(acknowledged) > 10
        refused = f"failed StorageFull {acknowledged[-1]}"
        assert lines[-1] == refused
        assert writer.line() == "idle"
        for _ in range(3):
            writer.tell("again")
            assert writer.until("failed")[-1] == refused
        resize("64m")
        writer.tell("again")
        acknowledged.append(acknowledged[-1] + SIZE)
        assert writer.until("ack")[-1] == f"ack {acknowledged[-1]}"
        writer.kill()
    assert_store_holds(durable_backend, place, acknowledged)


def fill(log: GroupLog[Any], size: int) -> int:
    """Append until not even the smallest entry fits, and return how many of this size did."""
    count = 0
    for each in (size, 16):
        with suppress(StorageFull):
            while True:
                log.append(entries(1, log.last_id, size=each))
                count += each == size
    return count


@pytest.mark.slow
@pytest.mark.parametrize("size", [1_500, 60_000])
def test_full_disk_can_be_pruned_repeatedly_across_restarts(
    durable_backend: str, small: tuple[Path, Resize], size: int
) -> None:
    url = url_of(durable_backend, small[0], QUERY.get(durable_backend, ""))
    counts: list[int] = []
    for _ in range(3):
        with closing(open_storage(url, peer=PEER)) as store:
            counts.append(fill(store.log(identity()), size))
        with closing(open_storage(url, peer=PEER)) as store:
            log = store.log(identity())
            fill(log, size)
            kept = log.get_range(log.last_id.index - 2, log.last_id.index)
            snapshot = SnapshotRef(log.last_id, "snapshot", 1, bytes(32))
            log.write(WriteBatch(prune_to=kept[0].index - 1, snapshot=snapshot))
            assert (log.get_range(0, log.last_id.index), log.snapshot) == (kept, snapshot)
    assert min(counts) > 0.75 * counts[0] > 20


@pytest.mark.slow
def test_planted_bug_that_hides_failed_commit_is_caught(small: tuple[Path, Resize]) -> None:
    require("sqlite")
    place, resize = small
    with child("append", "sqlite", str(place), "300", str(SIZE), bug="hides failures") as writer:
        acknowledged = numbers(writer.until("idle"), "ack")
        writer.kill()
    resize("64m")
    with pytest.raises((AssertionError, CorruptEntry)):
        assert_store_holds("sqlite", place, acknowledged)


@pytest.mark.root
@pytest.mark.slow
def test_unwritable_directory_is_named_in_error(durable_backend: str, tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    mine = tmp_path / "mine"
    mine.mkdir(mode=0o700)
    (mine / "warm").mkdir()
    if os.getuid() != 0:
        mine.chmod(0o500)
    with child("unprivileged", durable_backend, str(mine)) as opener:
        output = opener.line()
    mine.chmod(0o700)
    assert output.startswith("StorageUnavailable: ")
    assert str(mine) in output
    assert "make it writable" in output


@pytest.mark.skipif(os.geteuid() == 0, reason="root can write to every file")
@pytest.mark.parametrize("pattern", ["*.db", "lmdb/*.mdb", "rocksdb/[A-Z]*", "."])
def test_unwritable_part_of_a_store_gets_a_remedy_that_works(pattern: str, tmp_path: Path) -> None:
    backend = pattern.rpartition("/")[0] or "sqlite"
    require(backend)
    open_storage(backend, peer=PEER, data_dir=tmp_path).close()
    paths = [tmp_path] if pattern == "." else list(tmp_path.glob(pattern))
    for path in paths:
        path.chmod(0o500)
    with pytest.raises(StorageUnavailable, match="make it writable"):
        open_storage(backend, peer=PEER, data_dir=tmp_path)
    for path in filter(Path.exists, paths):  # The attempt may have deleted an obsolete one.
        path.chmod(0o700)
    open_storage(backend, peer=PEER, data_dir=tmp_path).close()


@pytest.mark.root
def test_store_on_a_read_only_volume_gets_a_remedy_that_works(
    durable_backend: str, tmp_path: Path
) -> None:
    volume = tmp_path / "volume"
    with disk(volume, "64m") as remount:
        with open_storage(durable_backend, peer=PEER, data_dir=volume) as store:
            store.log(identity()).append(entries(3))
        remount("64m,ro")
        with pytest.raises(StorageUnavailable, match=r"Copy .* to a writable volume"):
            open_storage(durable_backend, peer=PEER, data_dir=volume)
        copy = shutil.copytree(volume, tmp_path / "copy")
    with open_storage(durable_backend, peer=PEER, data_dir=copy) as store:
        assert store.log(identity()).last_id.index == 3
