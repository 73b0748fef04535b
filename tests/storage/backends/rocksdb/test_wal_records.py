"""A flipped bit in RocksDB's own records must not make an opening hang."""

from __future__ import annotations

import shutil
import struct
import subprocess
import sys
from contextlib import closing, suppress
from importlib.util import find_spec
from pathlib import Path

import pytest

from mosaik.errors import CorruptEntry, StorageUnavailable
from mosaik.storage import examine_storage, open_storage
from mosaik.storage.backends.rocksdb.preflight import check_records
from mosaik.storage.backends.rocksdb.wal import masked_crc32c
from mosaik.testing.storage import PEER, make_entries, make_identity

BLOCK = 32 * 1024

pytestmark = pytest.mark.skipif(not find_spec("rocksdict"), reason="rocksdict is not installed")


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Path:
    place = tmp_path_factory.mktemp("rocksdb") / "store"
    with_entries = open_storage(f"rocksdb://{place}", peer=PEER)
    with_entries.log(make_identity()).append(make_entries(20, size=500))
    with_entries.close()
    return place


def killed(place: Path, batches: int = 1, *, marked: bool = True) -> Path:
    """A store whose process was killed: its write-ahead log holds all.

    Args:
        marked: the watermark knows how much that is.
    """
    script = (
        "import os, sys\n"
        "from mosaik.storage import open_storage\n"
        "from mosaik.testing.storage import PEER, entries, identity\n"
        "store = open_storage(sys.argv[1], peer=PEER)\n"
        "log = store.log(identity())\n"
        f"for _ in range({batches}): log.append(entries({200 // batches}, log.last_id, size=500))\n"
        f"if {marked}: store.idle()\n"
        "os._exit(0)\n"
    )
    subprocess.run([sys.executable, "-c", script, f"rocksdb://{place}"], check=True, timeout=60)
    return place


def manifest_of(place: Path) -> Path:
    return place / (place / "CURRENT").read_text().strip()


def types_in(content: bytes) -> list[int]:
    """Where the types of the records lie."""
    found: list[int] = []
    at = 0
    while at + 7 <= len(content):
        length, kind = struct.unpack_from("<4xHB", content, at)
        if not kind:
            break
        found.append(at + 6)
        at += 7 + length
        if -at % BLOCK < 7:
            at += -at % BLOCK
    return found


def test_a_sound_one_passes(made: Path) -> None:
    check_records(made, "rocksdb:")
    examine_storage(f"rocksdb://{made}")


def test_a_record_of_a_recycled_file_is_refused_before_rocksdb_sees_it(
    made: Path, tmp_path: Path
) -> None:
    """RocksDB itself would wait for ever: a whole record's type, 1, is one bit from 5."""
    content = manifest_of(made).read_bytes()
    types = types_in(content)
    assert len(types) > 1
    for number, at in enumerate(types):
        place = tmp_path / str(number)
        shutil.copytree(made, place)
        manifest_of(place).write_bytes(content[:at] + bytes([content[at] ^ 4]) + content[at + 1 :])
        url = f"rocksdb://{place}"
        with pytest.raises(CorruptEntry, match=f"unknown type at byte {at - 6}"):
            open_storage(url, peer=PEER)
        with pytest.raises(CorruptEntry, match="unknown type"):
            examine_storage(url)


def test_so_is_one_in_the_write_ahead_log(tmp_path: Path) -> None:
    place = killed(tmp_path / "store")
    [path] = [log for log in place.glob("*.log") if log.stat().st_size]
    content = path.read_bytes()
    types = types_in(content)
    assert len(content) > 3 * BLOCK
    assert {content[at] for at in types} >= {2, 3, 4}, "a batch of several parts"
    for at in types:
        path.write_bytes(content[:at] + bytes([content[at] + 4]) + content[at + 1 :])
        with pytest.raises(CorruptEntry, match=f"unknown type at byte {at - 6}"):
            open_storage(f"rocksdb://{place}", peer=PEER)
    path.write_bytes(content)
    sound = open_storage(f"rocksdb://{place}", peer=PEER)
    assert sound.log(make_identity()).last().index == 200
    sound.close()


def test_a_damaged_length_is_not_taken_for_the_end(tmp_path: Path) -> None:
    """RocksDB would drop all that was written behind it, and remove it. No mark knows of that yet."""
    place = killed(tmp_path / "store", 10, marked=False)
    [path] = [log for log in place.glob("*.log") if log.stat().st_size]
    content = path.read_bytes()
    for at in types_in(content)[-5:-1]:
        damaged = content[: at - 1] + bytes([content[at - 1] ^ 0x80]) + content[at:]
        path.write_bytes(damaged)
        with pytest.raises(CorruptEntry, match="had been acknowledged"):
            open_storage(f"rocksdb://{place}", peer=PEER)
        assert path.read_bytes() == damaged
    path.write_bytes(content)
    with closing(open_storage(f"rocksdb://{place}", peer=PEER)) as sound:
        assert sound.log(make_identity()).last().index == 200


def batch_of(number: int) -> bytes:
    """A batch as it lies in a log."""
    body = b"\1" + struct.pack("<QI", number, 1) + b"." * 100
    return struct.pack("<IH", masked_crc32c(body), len(body) - 1) + body


def test_nor_is_it_at_the_end_of_a_log_that_another_one_follows(tmp_path: Path) -> None:
    """RocksDB would leave out a batch in the middle. After an interrupted write its number is used again."""
    (tmp_path / "CURRENT").write_text("MANIFEST-000001")
    damaged = bytearray(batch_of(5) + batch_of(6))
    damaged[len(batch_of(5)) + 5] ^= 0x80
    (tmp_path / "000002.log").write_bytes(damaged)
    assert check_records(tmp_path, "rocksdb:")
    (tmp_path / "000003.log").write_bytes(batch_of(6))
    assert check_records(tmp_path, "rocksdb:")
    (tmp_path / "000003.log").write_bytes(batch_of(7))
    with pytest.raises(CorruptEntry, match=r"000002\.log appears truncated, but the next log"):
        check_records(tmp_path, "rocksdb:")
    # The disk may have forgotten that a log was removed, of which nothing is needed any more.
    needs = b"\1\2\3"
    (tmp_path / "MANIFEST-000001").write_bytes(struct.pack("<IH", masked_crc32c(needs), 2) + needs)
    assert check_records(tmp_path, "rocksdb:")


@pytest.mark.slow_variants
@pytest.mark.parametrize("of", ["log", "MANIFEST"])
def test_a_refused_opening_leaves_what_is_behind_a_damaged_length(tmp_path: Path, of: str) -> None:
    """Of the last record only the watermark can tell that it was no interrupted write."""
    place = killed(tmp_path / "store", 10)
    [log] = [log for log in place.glob("*.log") if log.stat().st_size]
    path = log if of == "log" else manifest_of(place)
    content = path.read_bytes()
    for at in types_in(content)[-5:]:
        damaged = content[: at - 1] + bytes([content[at - 1] ^ 0x80]) + content[at:]
        path.write_bytes(damaged)
        for _ in range(2):
            with (
                suppress(CorruptEntry),
                closing(open_storage(f"rocksdb://{place}", peer=PEER)) as store,
            ):
                assert store.log(make_identity()).last().index == 200
                return  # nothing depended on it
            assert path.read_bytes() == damaged
    path.write_bytes(content)
    with closing(open_storage(f"rocksdb://{place}", peer=PEER)) as sound:
        assert sound.log(make_identity()).last().index == 200


@pytest.mark.slow
@pytest.mark.parametrize("written", [False, True])
def test_what_an_opening_dropped_outlives_a_kill(tmp_path: Path, written: bool) -> None:
    """It comes back, or is kept for people once the store was written to."""
    place = killed(tmp_path / "store", 10)
    [path] = [log for log in place.glob("*.log") if log.stat().st_size]
    content = path.read_bytes()
    at = types_in(content)[-1]
    damaged = content[: at - 1] + bytes([content[at - 1] ^ 0x80]) + content[at:]
    path.write_bytes(damaged)
    script = (
        "import os, sys\n"
        "from mosaik.storage import open_storage\n"
        "from mosaik.testing.storage import PEER, entries, identity\n"
        "store = open_storage(sys.argv[1], peer=PEER)\n"
        f"if {written}: store.log(identity('other')).append(entries(1))\n"
        "os._exit(0)\n"
    )
    subprocess.run([sys.executable, "-c", script, f"rocksdb://{place}"], check=True, timeout=60)
    if written:
        assert (place / "set-aside-1" / path.name).read_bytes() == damaged
        return
    with pytest.raises(CorruptEntry), closing(open_storage(f"rocksdb://{place}", peer=PEER)) as it:
        it.log(make_identity())
    assert path.read_bytes() == damaged
    path.write_bytes(content)
    with closing(open_storage(f"rocksdb://{place}", peer=PEER)) as sound:
        assert sound.log(make_identity()).last().index == 200


def test_a_tail_whose_sectors_did_not_all_reach_the_disk_is_rocksdbs_to_judge(
    tmp_path: Path,
) -> None:
    """A header may lie across two sectors, of which only the second was written."""
    place = killed(tmp_path / "store")
    [path] = [log for log in place.glob("*.log") if log.stat().st_size]
    content = path.read_bytes()
    start = types_in(content)[-1] - 6
    for missing in range(1, 7):
        path.write_bytes(content[:start] + bytes(missing) + content[start + missing :])
        check_records(place, "rocksdb:")


def test_what_rocksdb_can_tell_is_left_to_it(made: Path, tmp_path: Path) -> None:
    check_records(tmp_path / "nothing", "rocksdb:")
    place = tmp_path / "cut"
    shutil.copytree(made, place)
    manifest = manifest_of(place)
    for length in (0, 3, 9, len(manifest.read_bytes()) - 2):
        manifest.write_bytes(manifest.read_bytes()[:length])
        check_records(place, "rocksdb:")


@pytest.mark.slow_variants
@pytest.mark.parametrize("remedy", [True, False])
def test_a_damaged_file_of_settings_does_not_end_the_process(tmp_path: Path, remedy: bool) -> None:
    """RocksDB's driver reads it although it is given others; one bit in it may be a SIGSEGV."""
    place = killed(tmp_path / "store")
    (settings,) = place.glob("OPTIONS-*")
    content = settings.read_bytes()
    flipped = content.replace(b"parallel_threads=1", b"parallel_threads=0")
    assert flipped != content
    settings.write_bytes(flipped)
    script = (
        "import sys\n"
        "from mosaik.storage import open_storage\n"
        "from mosaik.storage.backends.rocksdb import engine\n"
        "from mosaik.testing.storage import PEER, identity\n"
        f"if not {remedy}: engine.remove_options_files = lambda path: None\n"
        "store = open_storage(sys.argv[1], peer=PEER)\n"
        "assert store.log(identity()).last_id.index == 200\n"
        "store.close()\n"
    )
    command = [sys.executable, "-c", script, f"rocksdb://{place}"]
    done = subprocess.run(command, capture_output=True, timeout=60, check=False)
    assert (done.returncode == 0) is remedy, done.stderr


def test_a_database_of_somebody_else_is_refused_as_it_is(tmp_path: Path) -> None:
    import rocksdict

    place = tmp_path / "theirs"
    theirs = rocksdict.Rdict(str(place), rocksdict.Options(raw_mode=True))
    theirs.put(b"their", b"value")
    theirs.close()
    before = {path.name: path.read_bytes() for path in place.iterdir()}
    with pytest.raises(StorageUnavailable, match="not of a store of mosaik"):
        open_storage(f"rocksdb://{place}", peer=PEER)
    assert {path.name: path.read_bytes() for path in place.iterdir()} == before


def test_a_rocksdb_store_without_its_first_file_is_not_taken_for_an_empty_one(
    tmp_path: Path,
) -> None:
    """RocksDB makes a new database there, and at the opening after that removes what was in the old one."""
    url = f"rocksdb://{tmp_path / 'store'}"
    with closing(open_storage(url, peer=PEER)) as store:
        store.log(make_identity()).append(make_entries(100))
    current = tmp_path / "store" / "CURRENT"
    content = current.read_bytes()
    current.unlink()
    for _ in range(3):
        with pytest.raises(CorruptEntry, match="CURRENT is missing"):
            open_storage(url, peer=PEER)
    current.write_bytes(content)
    with closing(open_storage(url, peer=PEER)) as store:
        assert store.log(make_identity()).last_id.index == 100


def test_what_a_command_holds_is_no_batch(tmp_path: Path) -> None:
    """A chunk of a log, say; and the write of that command did not reach its end."""
    (tmp_path / "CURRENT").write_text("MANIFEST-000001")
    held = batch_of(70) + batch_of(71) + b"." * 100
    body = b"\1" + struct.pack("<QI", 6, 1) + held + b"." * 1000
    long = struct.pack("<IH", masked_crc32c(body), len(body) - 1) + body
    (tmp_path / "000002.log").write_bytes(batch_of(5) + long[: len(held) + 50])
    assert check_records(tmp_path, "rocksdb:"), "its end may be dropped"
    damaged = bytearray(batch_of(5) + long + batch_of(7))
    damaged[len(batch_of(5)) + 5] ^= 0x80
    (tmp_path / "000002.log").write_bytes(damaged)
    with pytest.raises(CorruptEntry, match="had been acknowledged"):
        check_records(tmp_path, "rocksdb:")
