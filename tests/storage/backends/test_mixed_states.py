"""Where files of different states lie together, a store serves everything or leaves them unchanged."""

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from mosaik.errors import CorruptEntry, StorageUnavailable, UnexpectedStore
from mosaik.storage import open_existing, open_storage
from mosaik.storage.backends.sqlite import engine as sqlite
from mosaik.storage.backends.sqlite import preflight
from tests.platforms import needs_posix
from tests.storage.stores import require
from tests.storage.support import PEER, entries, identity

pytestmark = needs_posix("copies the files of an open store")
WAL = "sqlite.db-wal"


def grow(backend: str, node: Path, count: int, size: int = 500) -> Path:
    """Append twice, and return a copy of the open store from in between."""
    with open_storage(backend, peer=PEER, data_dir=node) as store:
        log = store.log(identity())
        for _ in range(count):
            log.append(entries(1, log.last_id, size=size))
        store.idle()
        copy = shutil.copytree(node, node.with_name(f"{node.name}-{log.last_id.index}"))
        for _ in range(count):
            log.append(entries(1, log.last_id, size=size))
    return copy


def served(backend: str, node: Path) -> int:
    with open_existing(backend, data_dir=node) as store:
        return len(store.log(identity()).get_range(0, 9999))


def assert_refused_unchanged(backend: str, node: Path, message: str) -> None:
    def data() -> dict[Path, bytes]:
        patterns = ("*.db", "*.db-*", "*.sst", "*.log", "MANIFEST-*")
        return {path: path.read_bytes() for each in patterns for path in node.rglob(each)}

    before = data()
    with pytest.raises(CorruptEntry, match=message):
        served(backend, node)
    assert data() == before


@pytest.fixture
def node(tmp_path: Path) -> Path:
    return tmp_path / "node"


@pytest.mark.parametrize(
    ("count", "stale"), [(2, [WAL]), (30, [WAL]), (30, [WAL, "sqlite.db.watermark"])]
)
def test_sqlite_refuses_earlier_wal_until_it_is_moved(
    node: Path, count: int, stale: list[str]
) -> None:
    early = grow("sqlite", node, count)
    for name in stale:
        shutil.copy(early / name, node)
    assert_refused_unchanged("sqlite", node, f"move .*{WAL} aside")
    (node / WAL).rename(node / "aside")
    assert served("sqlite", node) == 2 * count


def test_sqlite_keeps_a_copy_if_nothing_proves_the_wal_stale(node: Path) -> None:
    early = grow("sqlite", node, 2)
    complete = Path(shutil.copy(node / "sqlite.db", early)).read_bytes()
    served("sqlite", early)
    assert [each.read_bytes() for each in early.glob("*.rescued/*")] == [complete]


@pytest.mark.parametrize("has_tables", [False, True])
def test_sqlite_refuses_wal_of_a_later_database(node: Path, has_tables: bool) -> None:
    first = grow("sqlite", node, 10)
    early = (node / "sqlite.db").read_bytes()
    if not has_tables:
        with closing(sqlite3.connect(first / "empty")) as empty:
            empty.executescript("PRAGMA page_size=8192; PRAGMA journal_mode=WAL")
        early = (first / "empty").read_bytes()
    grow("sqlite", node, 30)
    late = grow("sqlite", node, 30)
    (late / "sqlite.db").write_bytes(early)
    assert_refused_unchanged("sqlite", late, WAL)


def test_sqlite_refuses_wal_of_another_store(node: Path) -> None:
    grow("sqlite", node, 1)
    shutil.copy(grow("sqlite", node.with_name("other"), 5) / WAL, node)
    assert_refused_unchanged("sqlite", node, WAL)


def test_sqlite_refuses_rollback_journal(node: Path) -> None:
    grow("sqlite", node, 1)
    (node / "sqlite.db-journal").write_bytes(b"of an earlier state")
    assert_refused_unchanged("sqlite", node, "journal aside")


def test_large_sqlite_store_recovers_from_a_crash_without_a_scan(
    node: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    grow("sqlite", node, 10)
    monkeypatch.setattr(preflight, "_SCAN_BYTES", 0)
    monkeypatch.delattr(f"{preflight.__name__}._View.is_intact")
    assert served("sqlite", grow("sqlite", node, 10)) == 30


def test_sqlite_refuses_library_that_keeps_no_wal(
    node: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def connect_elsewhere(path: Path) -> sqlite3.Connection:
        path.write_bytes(b"another format")
        return sqlite3.connect(path.with_name("elsewhere"), isolation_level=None)

    with monkeypatch.context() as patch:
        patch.setattr(sqlite, "_connect_driver", connect_elsewhere)
        with pytest.raises(StorageUnavailable, match="keeps no write-ahead log"):
            open_storage("sqlite", peer=PEER, data_dir=node).close()
    open_storage("sqlite", peer=PEER, data_dir=node).close()


def test_store_whose_file_never_existed_is_not_reopened(
    node: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def files(_: object) -> dict[Path, bool]:
        return {node / "never": False}

    monkeypatch.setattr(sqlite.SqliteEngine, "files", files)
    with closing(open_storage("sqlite", peer=PEER, data_dir=node)) as store:
        store.shared.guard_files()
        with pytest.raises(UnexpectedStore, match="does not help"):
            store.shared.check()


@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_copy_in_two_passes_serves_everything(node: Path, backend: str) -> None:
    require(backend)
    copy = grow(backend, node, 5)
    shutil.copytree(node, copy, dirs_exist_ok=True)
    assert served(backend, copy) == 10


@pytest.mark.parametrize("is_killed", [False, True])
def test_rocksdb_keeps_tables_that_an_earlier_manifest_lacks(node: Path, is_killed: bool) -> None:
    require("rocksdb")
    early = grow("rocksdb", node, 5)
    killed = grow("rocksdb", node, 5)
    late = killed if is_killed else node
    shutil.copytree(early, late, dirs_exist_ok=True, ignore=shutil.ignore_patterns("mosaik.*"))
    assert_refused_unchanged("rocksdb", late, "does not continue" if is_killed else "acknowledged")
