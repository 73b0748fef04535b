"""SQLite and RocksDB never lose acknowledged data silently when their write-ahead log is corrupt.

These tests target the write-ahead log specifically. The conformance kit corrupts arbitrary files.
"""

import errno
import shutil
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from mosaik.errors import CorruptEntry, StorageFull
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage import open_storage
from mosaik.storage.backends.sqlite.wal import SavedWal
from mosaik.storage.framework import crash_recovery
from mosaik.storage.registry import open_existing
from tests.storage.stores import ROOT, child, place_of, require, url_of
from tests.storage.support import PEER, entries, identity

COUNT = 200
IMPORTS = "from mosaik.storage import open_storage; from tests.storage.support import PEER"


@pytest.fixture(scope="module", params=["sqlite", "rocksdb"])
def killed(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory, named after its backend, of a killed store whose watermark covers `COUNT` entries."""
    backend: str = request.param
    require(backend)
    directory = tmp_path_factory.mktemp("killed") / backend
    with child("append", backend, str(directory), str(COUNT), "1") as writer:
        writer.until("idle")
        writer.kill()
    return directory


def open_and_close(url: str) -> None:
    with closing(open_storage(url, peer=PEER)) as store:
        store.log(identity())


def copy_wal(killed: Path, directory: Path) -> Path:
    """Copy the killed store into ``directory`` and return the copy's write-ahead log."""
    shutil.copytree(killed, directory, dirs_exist_ok=True)
    place = place_of(killed.name, directory)
    sqlite = killed.name == "sqlite"
    logs = [place.with_name(f"{place.name}-wal")] if sqlite else place.glob("*.log")
    return max(logs, key=lambda path: path.stat().st_size)


def cut_a_little(content: bytes) -> bytes:
    return content[:-37]


def cut_in_half(content: bytes) -> bytes:
    return content[: len(content) // 2]


def cut_to_nothing(_: bytes) -> bytes:
    return b""


def changed_in_the_middle(content: bytes) -> bytes:
    middle = len(content) // 2
    return content[:middle] + bytes([content[middle] ^ 1]) + content[middle + 1 :]


def changed_at_the_end(content: bytes) -> bytes:
    return content[:-60] + bytes([content[-60] ^ 1]) + content[-59:]


Corruption = Callable[[bytes], bytes]
CORRUPTIONS: list[Corruption] = [
    cut_a_little,
    cut_in_half,
    cut_to_nothing,
    changed_in_the_middle,
    changed_at_the_end,
]


def assert_corrupt_wal_is_refused(killed: Path, directory: Path, corrupt: Corruption) -> None:
    log = copy_wal(killed, directory)
    log.write_bytes(corrupt(log.read_bytes()))
    with (
        pytest.raises(CorruptEntry),
        closing(open_storage(url_of(killed.name, directory), peer=PEER)) as store,
    ):
        store.log(identity())


@pytest.mark.slow
@pytest.mark.parametrize("corrupt", CORRUPTIONS)
def test_open_refuses_corrupt_wal(killed: Path, corrupt: Corruption, tmp_path: Path) -> None:
    assert_corrupt_wal_is_refused(killed, tmp_path, corrupt)


@pytest.mark.slow
def test_planted_bug_without_watermark_check_accepts_truncated_wal(
    killed: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unchecked(*_: object) -> None:
        """Planted bug: the log's end is not compared with the watermark."""

    monkeypatch.setattr(crash_recovery, "_check_end", unchecked)
    with pytest.raises(pytest.fail.Exception, match="DID NOT RAISE"):
        assert_corrupt_wal_is_refused(killed, tmp_path, cut_a_little)


@pytest.mark.slow
def test_open_accepts_torn_write_after_last_acknowledged_entry(
    killed: Path, tmp_path: Path
) -> None:
    """A crash can leave any bytes after the last acknowledged write."""
    log = copy_wal(killed, tmp_path)
    intact = log.read_bytes()
    log.write_bytes(intact + intact[:20])
    with closing(open_storage(url_of(killed.name, tmp_path), peer=PEER)) as store:
        assert store.log(identity()).get_range(0, COUNT + 1) == entries(COUNT)


@pytest.mark.slow_variants
@pytest.mark.parametrize("write_afterwards", [False, True])
def test_refused_open_preserves_corrupt_wal(
    killed: Path, tmp_path: Path, *, write_afterwards: bool
) -> None:
    """A write-ahead log that the engine would drop is restored, or archived once the store was written."""
    log = copy_wal(killed, tmp_path)
    intact = log.read_bytes()
    # With corruption in the middle, SQLite's store would not open at all, so it could not be
    # written.
    corrupted = (changed_at_the_end if killed.name == "sqlite" else changed_in_the_middle)(intact)
    log.write_bytes(corrupted)
    url = url_of(killed.name, tmp_path)
    with suppress(CorruptEntry), closing(open_storage(url, peer=PEER)) as store:
        if write_afterwards:
            store.log(identity("other")).append(entries(1))
        with pytest.raises(CorruptEntry):
            store.log(identity())
    if write_afterwards and killed.name == "sqlite":
        assert log.with_name(f"{log.name}.damaged-1").read_bytes() == corrupted
        return
    assert log.read_bytes() == corrupted
    log.write_bytes(intact)
    with closing(open_storage(url, peer=PEER)) as store:
        assert store.log(identity()).get_range(0, COUNT + 1) == entries(COUNT)


@pytest.mark.slow
def test_saved_sqlite_wal_is_restored_after_a_kill(killed: Path, tmp_path: Path) -> None:
    if killed.name != "sqlite":
        pytest.skip("tests SQLite's saved copy")
    log = copy_wal(killed, tmp_path)
    intact = log.read_bytes()
    log.write_bytes(changed_at_the_end(intact))
    url = url_of("sqlite", tmp_path)
    opened = "open_storage(sys.argv[1], peer=PEER); os.kill(os.getpid(), 9)"
    code = f"import os, sys; {IMPORTS}; {opened}"
    subprocess.run([sys.executable, "-c", code, url], cwd=ROOT, check=False)
    assert log.with_name(f"{log.name}.damaged").exists()
    open_storage(url, peer=PEER).close()
    log.write_bytes(intact)
    with closing(open_storage(url, peer=PEER)) as store:
        assert store.log(identity()).last_id.index == COUNT


@pytest.mark.slow_variants
@pytest.mark.parametrize("open_", [open_and_close, open_existing])
@pytest.mark.parametrize("ended_by", [OSError(errno.ENOSPC, "disk full"), KeyboardInterrupt()])
def test_sqlite_wal_survives_failure_to_copy_it(
    killed: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    open_: Callable[[str], object],
    ended_by: BaseException,
) -> None:
    """SQLite deletes the WAL on close, after which the next open could not detect the loss."""
    if killed.name != "sqlite":
        pytest.skip("tests SQLite's saved copy")

    def fails(*_: object) -> None:
        raise ended_by

    log, url = copy_wal(killed, tmp_path), url_of("sqlite", tmp_path)
    corrupted = changed_in_the_middle(log.read_bytes())
    log.write_bytes(corrupted)
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "copyfile", fails)
        for _ in range(2):
            with pytest.raises((StorageFull, KeyboardInterrupt)):
                open_(url)
            assert log.read_bytes() == corrupted
    with pytest.raises(CorruptEntry, match="had been acknowledged"):
        open_and_close(url)
    assert log.read_bytes() == corrupted


@pytest.mark.slow
@pytest.mark.parametrize("open_", [open_and_close, open_existing])
def test_sqlite_wal_without_database_is_refused_and_preserved(
    killed: Path, tmp_path: Path, open_: Callable[[str], object]
) -> None:
    """SQLite would create a new database and delete the old one's WAL."""
    if killed.name != "sqlite":
        pytest.skip("only SQLite has a separate database file")
    log, url = copy_wal(killed, tmp_path), url_of("sqlite", tmp_path)
    database, intact = place_of("sqlite", tmp_path), log.read_bytes()
    content = database.read_bytes()
    database.write_bytes(b"")
    with pytest.raises(CorruptEntry, match="put it back"):
        open_(url)
    assert log.read_bytes() == intact
    database.write_bytes(content)
    with closing(open_storage(url, peer=PEER)) as store:
        assert store.log(identity()).last_id.index == COUNT


@pytest.mark.slow_variants
@pytest.mark.parametrize("at", [8, 30])
def test_sqlite_wal_with_corrupt_header_is_refused_and_preserved(
    killed: Path, tmp_path: Path, at: int
) -> None:
    if killed.name != "sqlite":
        pytest.skip("only SQLite's WAL has a file header")
    log = copy_wal(killed, tmp_path)
    intact = log.read_bytes()
    corrupted = bytes([*intact[:at], intact[at] ^ 1, *intact[at + 1 :]])
    log.write_bytes(corrupted)
    with pytest.raises(CorruptEntry):
        open_and_close(url_of("sqlite", tmp_path))
    assert log.read_bytes() == corrupted


def with_uncommitted_frames(wal: bytes) -> bytes:
    """Append two frames that have the salts of an SQLite WAL, but no commit mark."""
    last = wal[-(24 + 8192) :]
    return wal + 2 * (last[:4] + bytes(4) + last[8:])


def test_saved_sqlite_wal_is_discarded_if_dropped_frames_were_uncommitted(
    killed: Path, tmp_path: Path
) -> None:
    if killed.name != "sqlite":
        pytest.skip("RocksDB treats repeated intact records as corruption")
    log = copy_wal(killed, tmp_path)
    intact = log.read_bytes()
    log.write_bytes(with_uncommitted_frames(intact))
    with closing(open_storage(url_of(killed.name, tmp_path), peer=PEER)) as store:
        assert store.log(identity()).last_id.index == COUNT
        assert not list(tmp_path.glob("*.damaged*"))


def test_reappearing_saved_sqlite_wal_does_not_replace_newer_writes(
    killed: Path, tmp_path: Path
) -> None:
    """A power failure may undo the deletion of the copy while later writes survive."""
    if killed.name != "sqlite":
        pytest.skip("tests SQLite's saved copy")
    log, url = copy_wal(killed, tmp_path), url_of("sqlite", tmp_path)
    intact = log.read_bytes()
    torn = with_uncommitted_frames(intact)
    log.write_bytes(torn)
    with closing(open_storage(url, peer=PEER)) as store:
        group_log = store.log(identity())
        group_log.write(WriteBatch(hard_state=replace(group_log.hard_state, term=7)))
        files = {each: each.read_bytes() for each in tmp_path.iterdir() if each.suffix != ".lock"}
    for each, content in files.items():
        each.write_bytes(content)
    log.with_name(f"{log.name}.damaged").write_bytes(torn)
    for _ in range(3):
        with closing(open_storage(url, peer=PEER)) as store:
            assert store.log(identity()).hard_state.term == 7


def assert_lost_vote_is_detected(directory: Path, header: int | None = None) -> None:
    """Corrupt a vote in SQLite's WAL that the watermark does not cover, and expect the open to fail.

    The later transaction proves that the vote had been synced.

    Args:
        header: The offset of a byte in the WAL's header to corrupt instead, which invalidates every
            frame.
    """
    require("sqlite")
    url = url_of("sqlite", directory)
    store = open_storage(url, peer=PEER)
    log = store.log(identity())
    log.append(entries(3))
    store.idle()
    log.write(WriteBatch(hard_state=replace(log.hard_state, term=7)))
    log.append(entries(1, log.last_id))
    place = place_of("sqlite", directory)
    # Capture the files as a kill would leave them.
    files = {each: each.read_bytes() for each in directory.iterdir() if each.suffix != ".lock"}
    store.close()
    wal = place.with_name(f"{place.name}-wal")
    frames = range(32, len(files[wal]), 24 + 8192)
    commits = [at for at in frames if any(files[wal][at + 4 : at + 8])]
    vote = commits[-2] + 24 + 99 if header is None else header
    corrupted = bytes([*files[wal][:vote], files[wal][vote] ^ 1, *files[wal][vote + 1 :]])
    for each, content in {**files, wal: corrupted}.items():
        each.write_bytes(content)
    for _ in range(2):
        with pytest.raises(CorruptEntry, match="had been acknowledged"):
            open_and_close(url)
        assert wal.read_bytes() == corrupted
    wal.write_bytes(files[wal])
    with closing(open_storage(url, peer=PEER)) as store:
        log = store.log(identity())
        assert (log.last_id.index, log.hard_state.term) == (4, 7)


@pytest.mark.slow_variants
@pytest.mark.parametrize("header", [None, 3, 9, 16, 20, 24])
def test_open_detects_lost_vote_that_the_watermark_does_not_cover(
    tmp_path: Path, header: int | None
) -> None:
    assert_lost_vote_is_detected(tmp_path, header)


def test_planted_bug_without_wal_scan_misses_lost_vote(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unchecked(*_: object) -> bool:
        """Planted bug: the frames after the corruption are not examined."""
        return False

    monkeypatch.setattr(SavedWal, "proves_loss", unchecked)
    with pytest.raises(pytest.fail.Exception, match="DID NOT RAISE"):
        assert_lost_vote_is_detected(tmp_path)
