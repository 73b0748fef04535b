"""A RocksDB store opens after a power failure tore its last write, but not after real corruption."""

import os
import shutil
import struct
import subprocess
import sys
from collections.abc import Callable
from functools import cache
from importlib.util import find_spec
from pathlib import Path

import pytest

from mosaik.errors import CorruptEntry
from mosaik.storage import open_storage
from mosaik.storage.backends.rocksdb.wal import find_torn_batch, masked_crc32c
from mosaik.testing.storage import PEER, make_identity
from tests.storage.stores import ROOT

pytestmark = pytest.mark.skipif(not find_spec("rocksdict"), reason="rocksdict is not installed")

PAGE = 4096
#: Acknowledges 30 entries, then writes the given number of entries and exits without closing.
PROGRAM = """
import os, sys
from mosaik.storage import open_storage
from mosaik.testing.storage import PEER, make_entries, make_identity

store = open_storage(sys.argv[1], peer=PEER)
log = store.log(make_identity())
for _ in range(6):
    log.append(make_entries(5, log.last_id, size=1000))
store.idle()
if int(sys.argv[2]):
    log.append(make_entries(int(sys.argv[2]), log.last_id, size=1000))
os._exit(0)
"""


CrashedStore = Callable[[Path, int], tuple[Path, int]]


@pytest.fixture(scope="module")
def crashed_store(tmp_path_factory: pytest.TempPathFactory) -> CrashedStore:
    """Return a function that creates a store whose last write has ``writing`` entries.

    It returns the newest write-ahead log, and the length of that log before the last write.
    """

    @cache
    def newest(writing: int) -> Path:
        place = tmp_path_factory.mktemp("crashed") / "store"
        command = [sys.executable, "-c", PROGRAM, f"rocksdb://{place}", str(writing)]
        subprocess.run(command, cwd=ROOT, check=True, timeout=60)
        return max(place.glob("*.log"), key=lambda path: int(path.stem))

    def create(place: Path, writing: int) -> tuple[Path, int]:
        log = newest(writing)
        shutil.copytree(log.parent, place)
        return place / log.name, newest(0).stat().st_size

    return create


def erase(log: Path, first: int, last: int) -> None:
    """Zero a range of bytes, as if they had never reached the disk."""
    with log.open("r+b") as file:
        file.seek(first)
        file.write(bytes(last - first))


@pytest.mark.slow
@pytest.mark.parametrize("writing", [5, 200])
@pytest.mark.parametrize("missing", ["the first", "one inside", "all but the first", "all"])
def test_open_truncates_last_write_with_missing_pages(
    crashed_store: CrashedStore, tmp_path: Path, writing: int, missing: str
) -> None:
    log, before = crashed_store(tmp_path / "store", writing)
    size = log.stat().st_size
    border = before - before % PAGE + PAGE
    spans = {
        "the first": (before, border),
        "one inside": (border, border + PAGE),
        "all but the first": (border, size),
        "all": (before, size),
    }
    erase(log, *spans[missing])
    for _ in range(2):
        store = open_storage(f"rocksdb://{tmp_path / 'store'}", peer=PEER)
        group_log = store.log(make_identity())
        assert (group_log.last_id.index, group_log.suspect) == (30, None)
        store.close()
    assert not list((tmp_path / "store").glob("set-aside*")), "the saved copy was discarded"


@pytest.mark.slow
def test_open_finds_torn_write_despite_newer_empty_log(
    crashed_store: CrashedStore, tmp_path: Path
) -> None:
    """The power failed a second time, during the next open."""
    log, before = crashed_store(tmp_path / "store", 5)
    erase(log, before, log.stat().st_size)
    log.with_name(f"{int(log.stem) + 4:06}.log").touch()
    store = open_storage(f"rocksdb://{tmp_path / 'store'}", peer=PEER)
    assert store.log(make_identity()).last_id.index == 30
    store.close()


@pytest.mark.parametrize("beyond", [1, 10])
def test_find_torn_batch_detects_missing_last_page_of_few_bytes(beyond: int) -> None:
    payload = bytes([7]) * (PAGE - 7 + beyond)
    whole = struct.pack("<IHB", masked_crc32c(b"\1" + payload), len(payload), 1) + payload
    assert find_torn_batch(whole) is None
    assert find_torn_batch(whole[:PAGE] + bytes(beyond)) == 0


@pytest.mark.slow
def test_open_refuses_flipped_bit_instead_of_truncating(
    crashed_store: CrashedStore, tmp_path: Path
) -> None:
    log, _ = crashed_store(tmp_path / "store", 0)
    content = log.read_bytes()
    for at in (len(content) // 2, len(content) - 50):
        log.write_bytes(content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :])
        with pytest.raises(CorruptEntry, match="checksum mismatch"):
            open_storage(f"rocksdb://{tmp_path / 'store'}", peer=PEER)


@pytest.mark.slow
def test_open_refuses_missing_page_before_later_batches(
    crashed_store: CrashedStore, tmp_path: Path
) -> None:
    """The disk lost a page of an acknowledged write. The later batches prove that it had been synced."""
    log, before = crashed_store(tmp_path / "store", 200)
    erase(log, PAGE, 2 * PAGE)
    assert before > 2 * PAGE
    assert find_torn_batch(log.read_bytes()) is None
    with pytest.raises(CorruptEntry, match="had been acknowledged"):
        open_storage(f"rocksdb://{tmp_path / 'store'}", peer=PEER)


@pytest.mark.slow
def test_open_fails_in_child_forked_from_process_that_used_rocksdb(tmp_path: Path) -> None:
    """RocksDB would wait forever for background threads that do not survive a fork."""
    script = (
        "import os, sys\n"
        "from mosaik.errors import StorageUnavailable\n"
        "from mosaik.storage import open_storage\n"
        "open_storage(sys.argv[1], peer=b'p' * 32).close()\n"
        "child = os.fork()\n"
        "if child:\n"
        "    sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))\n"
        "try:\n"
        "    open_storage(sys.argv[2], peer=b'p' * 32)\n"
        "except StorageUnavailable as error:\n"
        "    assert 'spawn' in str(error)\n"
        "    os._exit(7)\n"
    )
    urls = [f"rocksdb://{tmp_path / name}" for name in ("first", "second")]
    done = subprocess.run([sys.executable, "-c", script, *urls], cwd=ROOT, check=False, timeout=30)
    assert done.returncode == 7
    assert os.listdir(tmp_path / "first")
