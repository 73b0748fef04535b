"""Corruption in RocksDB's own files must not hang an open, crash it, or lose data silently."""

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
#: A record type that does not exist. RocksDB itself would only report it as an error.
UNKNOWN_TYPE = b"\x70"

pytestmark = pytest.mark.skipif(not find_spec("rocksdict"), reason="rocksdict is not installed")


@pytest.fixture(scope="module")
def closed_store(tmp_path_factory: pytest.TempPathFactory) -> Path:
    place = tmp_path_factory.mktemp("rocksdb") / "store"
    store = open_storage(f"rocksdb://{place}", peer=PEER)
    store.log(make_identity()).append(make_entries(20, size=500))
    store.close()
    return place


def killed_store(place: Path, batches: int = 1, *, marked: bool = True) -> Path:
    """Create a store whose process was killed, so that all entries are in its write-ahead log.

    Args:
        marked: Whether the watermark covers the entries.
    """
    script = (
        "import os, sys\n"
        "from mosaik.storage import open_storage\n"
        "from mosaik.testing.storage import PEER, make_entries, make_identity\n"
        "store = open_storage(sys.argv[1], peer=PEER)\n"
        "log = store.log(make_identity())\n"
        f"for _ in range({batches}): log.append(make_entries({200 // batches}, log.last_id, size=500))\n"
        f"if {marked}: store.idle()\n"
        "os._exit(0)\n"
    )
    subprocess.run([sys.executable, "-c", script, f"rocksdb://{place}"], check=True, timeout=60)
    return place


def manifest_of(place: Path) -> Path:
    return place / (place / "CURRENT").read_text().strip()


def type_offsets(content: bytes) -> list[int]:
    """Return the offset of each record's type byte."""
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


def test_check_records_accepts_intact_store(closed_store: Path) -> None:
    check_records(closed_store, "rocksdb:")
    examine_storage(f"rocksdb://{closed_store}")


def test_manifest_record_of_unknown_type_is_refused_before_rocksdb_opens(
    closed_store: Path, tmp_path: Path
) -> None:
    content = manifest_of(closed_store).read_bytes()
    types = type_offsets(content)
    assert len(types) > 1
    for number, at in enumerate(types):
        place = tmp_path / str(number)
        shutil.copytree(closed_store, place)
        manifest_of(place).write_bytes(content[:at] + UNKNOWN_TYPE + content[at + 1 :])
        url = f"rocksdb://{place}"
        with pytest.raises(CorruptEntry, match=f"unknown type at byte {at - 6}"):
            open_storage(url, peer=PEER)
        with pytest.raises(CorruptEntry, match="unknown type"):
            examine_storage(url)


@pytest.mark.slow
def test_wal_record_of_unknown_type_is_refused_before_rocksdb_opens(tmp_path: Path) -> None:
    place = killed_store(tmp_path / "store")
    [path] = [log for log in place.glob("*.log") if log.stat().st_size]
    content = path.read_bytes()
    types = type_offsets(content)
    assert len(content) > 3 * BLOCK
    assert {content[at] for at in types} >= {2, 3, 4}, "a batch spans several records"
    for at in types:
        path.write_bytes(content[:at] + UNKNOWN_TYPE + content[at + 1 :])
        with pytest.raises(CorruptEntry, match=f"unknown type at byte {at - 6}"):
            open_storage(f"rocksdb://{place}", peer=PEER)
    path.write_bytes(content)
    intact = open_storage(f"rocksdb://{place}", peer=PEER)
    assert intact.log(make_identity()).last().index == 200
    intact.close()


@pytest.mark.slow
def test_corrupt_record_length_before_later_batches_is_refused(tmp_path: Path) -> None:
    """RocksDB would drop all later batches, and the watermark does not cover them yet."""
    place = killed_store(tmp_path / "store", 10, marked=False)
    [path] = [log for log in place.glob("*.log") if log.stat().st_size]
    content = path.read_bytes()
    types = type_offsets(content)
    last_batch = max(at for at in types if content[at] in {1, 2})  # FULL or FIRST
    for at in [at for at in types if at < last_batch][-4:]:
        corrupted = content[: at - 1] + bytes([content[at - 1] ^ 0x80]) + content[at:]
        path.write_bytes(corrupted)
        with pytest.raises(CorruptEntry, match="had been acknowledged"):
            open_storage(f"rocksdb://{place}", peer=PEER)
        assert path.read_bytes() == corrupted
    path.write_bytes(content)
    with closing(open_storage(f"rocksdb://{place}", peer=PEER)) as intact:
        assert intact.log(make_identity()).last().index == 200


def batch_of(number: int) -> bytes:
    """Return a batch with this sequence number, encoded as one record."""
    body = b"\1" + struct.pack("<QI", number, 1) + b"." * 100
    return struct.pack("<IH", masked_crc32c(body), len(body) - 1) + body


def test_corrupt_length_at_end_of_log_is_refused_if_next_log_continues(tmp_path: Path) -> None:
    """RocksDB would skip a batch. After a truly interrupted write, its sequence number is reused."""
    (tmp_path / "CURRENT").write_text("MANIFEST-000001")
    corrupted = bytearray(batch_of(5) + batch_of(6))
    corrupted[len(batch_of(5)) + 5] ^= 0x80
    (tmp_path / "000002.log").write_bytes(corrupted)
    assert check_records(tmp_path, "rocksdb:")
    (tmp_path / "000003.log").write_bytes(batch_of(6))
    assert check_records(tmp_path, "rocksdb:")
    (tmp_path / "000003.log").write_bytes(batch_of(7))
    with pytest.raises(CorruptEntry, match=r"000002\.log appears truncated, but the next log"):
        check_records(tmp_path, "rocksdb:")
    # An obsolete log can reappear if its deletion was not synced. It proves nothing.
    needs = b"\1\2\3"
    (tmp_path / "MANIFEST-000001").write_bytes(struct.pack("<IH", masked_crc32c(needs), 2) + needs)
    assert check_records(tmp_path, "rocksdb:")


@pytest.mark.slow
@pytest.mark.parametrize("of", ["log", "MANIFEST"])
def test_refused_open_preserves_data_after_corrupt_length(tmp_path: Path, of: str) -> None:
    """For the last record, only the watermark can tell corruption from an interrupted write."""
    place = killed_store(tmp_path / "store", 10)
    [log] = [log for log in place.glob("*.log") if log.stat().st_size]
    path = log if of == "log" else manifest_of(place)
    content = path.read_bytes()
    for at in type_offsets(content)[-5:]:
        corrupted = content[: at - 1] + bytes([content[at - 1] ^ 0x80]) + content[at:]
        path.write_bytes(corrupted)
        for _ in range(2):
            with (
                suppress(CorruptEntry),
                closing(open_storage(f"rocksdb://{place}", peer=PEER)) as store,
            ):
                assert store.log(make_identity()).last().index == 200
                return  # the corrupt record was not needed
            assert path.read_bytes() == corrupted
    path.write_bytes(content)
    with closing(open_storage(f"rocksdb://{place}", peer=PEER)) as intact:
        assert intact.log(make_identity()).last().index == 200


@pytest.mark.slow
@pytest.mark.parametrize("written", [False, True])
def test_saved_copy_survives_a_kill(tmp_path: Path, written: bool) -> None:
    """The copy is restored, or archived if the store was written in the meantime."""
    place = killed_store(tmp_path / "store", 10)
    [path] = [log for log in place.glob("*.log") if log.stat().st_size]
    content = path.read_bytes()
    at = type_offsets(content)[-1]
    corrupted = content[: at - 1] + bytes([content[at - 1] ^ 0x80]) + content[at:]
    path.write_bytes(corrupted)
    script = (
        "import os, sys\n"
        "from mosaik.storage import open_storage\n"
        "from mosaik.testing.storage import PEER, make_entries, make_identity\n"
        "store = open_storage(sys.argv[1], peer=PEER)\n"
        f"if {written}: store.log(make_identity('other')).append(make_entries(1))\n"
        "os._exit(0)\n"
    )
    subprocess.run([sys.executable, "-c", script, f"rocksdb://{place}"], check=True, timeout=60)
    if written:
        assert (place / "set-aside-1" / path.name).read_bytes() == corrupted
        return
    with pytest.raises(CorruptEntry), closing(open_storage(f"rocksdb://{place}", peer=PEER)) as it:
        it.log(make_identity())
    assert path.read_bytes() == corrupted
    path.write_bytes(content)
    with closing(open_storage(f"rocksdb://{place}", peer=PEER)) as intact:
        assert intact.log(make_identity()).last().index == 200


@pytest.mark.slow
def test_check_records_ignores_partly_unwritten_last_header(
    tmp_path: Path,
) -> None:
    """A header may span two sectors, of which only the second was written."""
    place = killed_store(tmp_path / "store")
    [path] = [log for log in place.glob("*.log") if log.stat().st_size]
    content = path.read_bytes()
    start = type_offsets(content)[-1] - 6
    for missing in range(1, 7):
        path.write_bytes(content[:start] + bytes(missing) + content[start + missing :])
        check_records(place, "rocksdb:")


def test_check_records_ignores_missing_or_truncated_manifest(
    closed_store: Path, tmp_path: Path
) -> None:
    check_records(tmp_path / "nothing", "rocksdb:")
    place = tmp_path / "cut"
    shutil.copytree(closed_store, place)
    manifest = manifest_of(place)
    for length in (0, 3, 9, len(manifest.read_bytes()) - 2):
        manifest.write_bytes(manifest.read_bytes()[:length])
        check_records(place, "rocksdb:")


def test_open_removes_options_files_before_rocksdb_reads_them(
    closed_store: Path, tmp_path: Path
) -> None:
    """RocksDB itself keeps the previous file. The file has no checksum, so it cannot be trusted."""
    place = tmp_path / "store"
    shutil.copytree(closed_store, place)
    earlier = set(place.glob("OPTIONS-*"))
    assert earlier
    with closing(open_storage(f"rocksdb://{place}", peer=PEER)) as store:
        assert store.log(make_identity()).last().index == 20
        assert earlier.isdisjoint(place.glob("OPTIONS-*"))


def test_open_refuses_foreign_database_without_modifying_it(tmp_path: Path) -> None:
    import rocksdict

    place = tmp_path / "foreign"
    foreign = rocksdict.Rdict(str(place), rocksdict.Options(raw_mode=True))
    foreign.put(b"their", b"value")
    foreign.close()
    before = {path.name: path.read_bytes() for path in place.iterdir()}
    with pytest.raises(StorageUnavailable, match="does not belong to a store of mosaik"):
        open_storage(f"rocksdb://{place}", peer=PEER)
    assert {path.name: path.read_bytes() for path in place.iterdir()} == before


def test_open_refuses_used_store_without_current_file(
    tmp_path: Path,
) -> None:
    """RocksDB would create a new database, and delete the old one's files on the next open."""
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


def test_batch_embedded_in_a_command_is_not_proof_of_corruption(tmp_path: Path) -> None:
    """The command contains a piece of a RocksDB log, and its own write was interrupted."""
    (tmp_path / "CURRENT").write_text("MANIFEST-000001")
    embedded = batch_of(70) + batch_of(71) + b"." * 100
    body = b"\1" + struct.pack("<QI", 6, 1) + embedded + b"." * 1000
    long = struct.pack("<IH", masked_crc32c(body), len(body) - 1) + body
    (tmp_path / "000002.log").write_bytes(batch_of(5) + long[: len(embedded) + 50])
    assert check_records(tmp_path, "rocksdb:"), "the torn end may be dropped"
    corrupted = bytearray(batch_of(5) + long + batch_of(7))
    corrupted[len(batch_of(5)) + 5] ^= 0x80
    (tmp_path / "000002.log").write_bytes(corrupted)
    with pytest.raises(CorruptEntry, match="had been acknowledged"):
        check_records(tmp_path, "rocksdb:")
