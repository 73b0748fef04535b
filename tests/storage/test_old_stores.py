"""A store that has the tables of mosaik 0.14 is refused and left unchanged.

`tests.golden.previous_release.test_old_stores` has what the real 0.15 leaves behind, and the remedies.
"""

import shutil
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from mosaik import GroupTerminated
from mosaik._system.disk_space import MAPS_EXTEND_FILES
from mosaik.cli import main
from mosaik.errors import CorruptEntry, StorageMismatch
from mosaik.storage import open_storage
from mosaik.storage.backends.lmdb.database import ROWS, LmdbDatabase
from mosaik.storage.backends.rocksdb.database import RocksDatabase
from mosaik.storage.backends.sqlite import preflight
from mosaik.storage.backends.sqlite.database import SqliteDatabase
from tests.planting import Change, edits, skips
from tests.storage.adapter.log_stores import make
from tests.storage.adapter.stores import Wrapper
from tests.storage.durability.restarts import add
from tests.storage.golden.make import BACKENDS, CURRENT, PEER
from tests.storage.stores import place_of, require

OLD = "has the format of mosaik 0.14 or earlier, and is left unchanged. Start the node once under mosaik 0.15"
COPY = "holds an unfinished copy .* and is left unchanged. Start the node once under mosaik 0.15"

every_backend = pytest.mark.parametrize("scheme", BACKENDS)


def copy_golden(release: str, scheme: str, directory: Path) -> Path:
    require(scheme)
    shutil.copytree(CURRENT.with_name(release), directory, dirs_exist_ok=True)
    return place_of(scheme, directory)


def data_in(directory: Path) -> dict[Path, bytes]:
    """Return the files that hold data. RocksDB replaces its others whenever it opens."""
    patterns = "sqlite.db", "*-wal", "*/data.mdb", "*/*.sst", "**/*.watermark"
    found = {path: path.read_bytes() for each in patterns for path in directory.glob(each)}
    # On Windows, LMDB fills its file with zeros up to the size of its map.
    return {path: data.rstrip(b"\0") if MAPS_EXTEND_FILES else data for path, data in found.items()}


def assert_refused_unchanged(directory: Path, open_store: Callable[[], Any], message: str) -> None:
    before = data_in(directory)
    with pytest.raises(StorageMismatch, match=message):
        open_store().close()
    assert data_in(directory) == before


@every_backend
def test_old_store_is_refused_unchanged_by_its_url_its_class_and_a_wrapper(
    scheme: str, tmp_path: Path
) -> None:
    store = make(scheme, copy_golden("release-0.14", scheme, tmp_path))
    for opener in (
        lambda: open_storage(scheme, peer=PEER, data_dir=tmp_path),
        lambda: open_storage(Wrapper(store), peer=PEER),
        store.open,
    ):
        assert_refused_unchanged(tmp_path, opener, OLD)


def add_start_of_copy(scheme: str, path: Path) -> None:
    """Write what ``mosaik storage downgrade`` of 0.15 writes first."""
    if scheme == "sqlite":
        with closing(sqlite3.connect(path)) as connection:
            connection.execute("CREATE TABLE mosaik_rows (log, first, entries)")
    elif scheme == "lmdb":
        lmdb = pytest.importorskip("lmdb")
        with lmdb.open(str(path), max_dbs=3, lib_version=0) as environment:
            rows = environment.open_db(ROWS)
            with environment.begin(rows, write=True) as transaction:
                transaction.put(bytes(40), b"segment")
    else:
        rocksdict = pytest.importorskip("rocksdict")
        with closing(rocksdict.Rdict(str(path), rocksdict.Options(raw_mode=True))) as database:
            database[b"r" + bytes(40)] = b"segment"


@every_backend
def test_store_with_an_unfinished_copy_is_refused_unchanged(scheme: str, tmp_path: Path) -> None:
    add_start_of_copy(scheme, copy_golden("release-0.15", scheme, tmp_path))
    assert_refused_unchanged(
        tmp_path, lambda: open_storage(scheme, peer=PEER, data_dir=tmp_path), COPY
    )


def test_write_ahead_log_of_an_old_sqlite_store_is_not_applied(tmp_path: Path) -> None:
    """Only 0.15 can check that it belongs to the database."""
    path, killed = copy_golden("release-0.14", "sqlite", tmp_path / "live"), tmp_path / "killed"
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("INSERT INTO mosaik_rows VALUES (x'00', 1, x'00')")
        shutil.copytree(path.parent, killed, ignore=shutil.ignore_patterns("*-shm"))
    assert (killed / "sqlite.db-wal").stat().st_size
    assert_refused_unchanged(
        killed, lambda: open_storage("sqlite", peer=PEER, data_dir=killed), OLD
    )


def test_node_stops_on_an_old_store_and_tools_leave_it_alone(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    copy_golden("release-0.14", "sqlite", tmp_path)
    before = data_in(tmp_path)
    with pytest.raises(GroupTerminated, match=OLD):
        add(tmp_path, "sqlite")
    for command in ["inspect", "sqlite"], ["reset", "sqlite", "--yes"], ["copy", "sqlite", "lmdb"]:
        assert main(["log", *command, "--data-dir", str(tmp_path)]) != 0
        assert OLD in " ".join(capsys.readouterr().err.split())
    assert data_in(tmp_path) == before


def test_deleting_a_store_removes_the_mark_of_its_unreclaimed_space(tmp_path: Path) -> None:
    add(tmp_path, "sqlite")
    (tmp_path / "sqlite.db.converting").touch()
    assert add(tmp_path, "sqlite") == 2
    assert main(["storage", "delete", "sqlite", "--data-dir", str(tmp_path), "--yes"]) == 0
    assert not [*tmp_path.glob("sqlite.db*")]


def copy_on(scheme: str) -> Callable[[Path], None]:
    return lambda path: test_store_with_an_unfinished_copy_is_refused_unchanged(scheme, path)


def old_on(scheme: str) -> Callable[[Path], None]:
    test = test_old_store_is_refused_unchanged_by_its_url_its_class_and_a_wrapper
    return lambda path: test(scheme, path)


BUGS: dict[str, tuple[Change, Callable[[Path], None]]] = {
    "SQLite ignores a copy": (
        edits(SqliteDatabase._ensure_schema, "refuse_old_tables(self._driver, self.url)", "pass"),
        copy_on("sqlite"),
    ),
    "SQLite applies the WAL first": (
        skips(preflight._View.refuse_old_tables),
        test_write_ahead_log_of_an_old_sqlite_store_is_not_applied,
    ),
    "LMDB ignores a copy": (
        edits(LmdbDatabase._open_tables, "if is_old or ", "if is_old and "),
        copy_on("lmdb"),
    ),
    "RocksDB ignores a copy": (
        edits(RocksDatabase._check_format, " or self.scan(*OLD_KEYS, 0)", ""),
        copy_on("rocksdb"),
    ),
    "RocksDB opens an old store as an empty one": (
        edits(
            RocksDatabase._check_format, "stamp == OLD_STAMP or self.scan(*OLD_KEYS, 0)", "False"
        ),
        old_on("rocksdb"),
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_caught(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    bug, check = BUGS[name]
    bug.plant(monkeypatch)
    with pytest.raises((AssertionError, CorruptEntry, pytest.fail.Exception)):
        check(tmp_path)
