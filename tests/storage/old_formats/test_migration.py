"""The golden stores of mosaik 0.14 are migrated when they are opened, or refused unchanged.

`tests.golden.previous_release.test_old_stores` has the kills, the power failures and the real releases.
"""

import logging
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from mosaik.cli import main
from mosaik.errors import CorruptEntry, StorageFull, StorageLocked, StorageMismatch
from mosaik.primitives.encryption import using_keys
from mosaik.storage import SqliteLogStore, open_storage
from mosaik.storage.adapter.database import Database
from mosaik.storage.backends.free_space import FreeSpace
from mosaik.storage.backends.sqlite import preflight
from mosaik.storage.backends.sqlite.database import SqliteDatabase
from mosaik.storage.framework.format.metadata import STORE_KEY
from mosaik.storage.framework.open import StoreFiles
from mosaik.storage.old_formats import migration
from mosaik.storage.old_formats.migration import Migration
from mosaik.storage.old_formats.tables import LMDB_MARK, LMDB_META, LMDB_ROWS, SqliteTables
from tests.planting import detection_test, returns, skips, wraps
from tests.storage.adapter.log_stores import make
from tests.storage.adapter.stores import Wrapper
from tests.storage.durability.restarts import add
from tests.storage.golden.contents import assert_expected_contents, data_in
from tests.storage.golden.make import BACKENDS, CURRENT, KEYS, PEER
from tests.storage.stores import place_of, require

OLD = CURRENT.with_name("release-0.14")
UNCHANGED = "cannot be migrated from the format of mosaik 0.14, and is left unchanged"

every_backend = pytest.mark.parametrize("scheme", BACKENDS)


def copy_golden(scheme: str, directory: Path, golden: Path = OLD) -> Path:
    require(scheme)
    path = place_of(scheme, directory)
    others = {"encrypted", *BACKENDS} - {path.name}
    shutil.copytree(golden, directory, ignore=shutil.ignore_patterns(*others), dirs_exist_ok=True)
    return path


def assert_refused(directory: Path, scheme: str, error: type[Exception], message: str) -> None:
    before = data_in(directory)
    for _ in range(2):  # The first attempt has released the lock.
        with pytest.raises(error, match=message):
            open_storage(scheme, peer=PEER, data_dir=directory).close()
    assert data_in(directory) == before
    assert not [*directory.rglob("*migrating")]


def execute(file: Path, *statements: str) -> None:
    with closing(sqlite3.connect(file, isolation_level=None)) as connection:
        for each in statements:
            connection.execute(each)


@every_backend
@pytest.mark.parametrize("opener", ["url", "class", "wrapper"])
def test_old_store_is_migrated_once_with_its_progress_in_the_log(
    scheme: str,
    opener: str,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(migration, "_CHUNK_BYTES", 20_000)
    monkeypatch.setattr(migration, "_REPORT_INTERVAL", 0)
    caplog.set_level(logging.INFO, "mosaik.storage")
    store = make(scheme, copy_golden(scheme, tmp_path))
    where: Any = {"url": scheme, "class": store, "wrapper": Wrapper(store)}[opener]
    assert_expected_contents(OLD, where, tmp_path)
    first, *progress, last = caplog.messages
    assert "from the format of mosaik 0.14" in first
    assert progress
    assert all(each.endswith("% done") for each in progress)
    assert last.startswith(f"migrated {scheme}://")
    assert not [*tmp_path.rglob("*migrating"), *tmp_path.rglob("set-aside*")]


@pytest.mark.slow_variants
@every_backend
def test_encrypted_store_is_migrated_without_its_key(
    scheme: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with closing(make(scheme, copy_golden(scheme, tmp_path, OLD / "encrypted"))) as store:
        store.open()
        assert store.state()
    caplog.clear()
    with using_keys(KEYS):
        assert_expected_contents(OLD / "encrypted", scheme, tmp_path)
    assert not caplog.messages


@pytest.mark.slow_variants
@every_backend
def test_old_files_are_unchanged_and_locked_until_the_draft_replaces_them(
    scheme: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, replace_with, seen = copy_golden(scheme, tmp_path), Database.replace_with, []
    before = data_in(tmp_path)

    def look(database: Database[Any], draft: Path) -> None:
        seen.append(data_in(tmp_path).items() >= before.items())
        with pytest.raises(StorageLocked):
            make(scheme, path).open()
        replace_with(database, draft)

    monkeypatch.setattr(Database, "replace_with", look)
    assert_expected_contents(OLD, scheme, tmp_path)
    assert seen == [True]


@pytest.mark.slow
@every_backend
@pytest.mark.parametrize(
    "damage",
    [lambda found: found[1:], lambda found: [(found[0][0], b"x"), *found[1:]]],
    ids=["lost", "altered"],
)
def test_draft_that_reads_back_differently_does_not_replace_the_store(
    scheme: str, damage: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy_golden(scheme, tmp_path)
    with monkeypatch.context() as patch:
        wraps(migration._write_entries, lambda write: lambda to, it: write(to, damage(it))).plant(
            patch
        )
        assert_refused(tmp_path, scheme, CorruptEntry, f"reads back differently.*{UNCHANGED}")
    assert_expected_contents(OLD, scheme, tmp_path)


@every_backend
def test_store_without_room_for_a_copy_is_refused_unchanged_and_can_be_deleted(
    scheme: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = copy_golden(scheme, tmp_path)
    returns(FreeSpace.spare, -(1 << 20)).plant(monkeypatch)
    assert_refused(tmp_path, scheme, StorageFull, f"{UNCHANGED}.*free at least 2 MiB more")
    assert main(["storage", "delete", scheme, "--data-dir", str(tmp_path), "--yes"]) == 0
    assert not path.exists()


@every_backend
def test_draft_that_a_crash_has_left_is_deleted_by_the_next_open_and_with_the_store(
    scheme: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = copy_golden(scheme, tmp_path, CURRENT)
    draft = Path(f"{path}-migrating") if scheme == "sqlite" else path / "migrating"
    (draft / path.name).mkdir(parents=True)
    assert_expected_contents(CURRENT, scheme, tmp_path)
    assert not draft.exists()
    (draft / path.name).mkdir(parents=True)
    skips(StoreFiles.remove_draft).plant(monkeypatch)  # As if the store could not be opened.
    assert main(["storage", "delete", scheme, "--data-dir", str(tmp_path), "--yes"]) == 0
    assert not draft.exists()


@pytest.mark.slow_variants
@every_backend
def test_offline_command_migrates_the_store(
    scheme: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    copy_golden(scheme, tmp_path)
    before = data_in(tmp_path)
    assert main(["log", "inspect", scheme, "--data-dir", str(tmp_path)]) == 0
    assert b"second".hex()[:8] in capsys.readouterr().out
    assert data_in(tmp_path) != before
    assert_expected_contents(OLD, scheme, tmp_path)


def add_start_of_copy(scheme: str, path: Path, segment: bytes) -> None:
    """Write what ``mosaik storage downgrade`` of 0.15 writes first."""
    if scheme == "sqlite":
        execute(
            path, f"CREATE TABLE mosaik_rows AS SELECT 1 log, 1 first, x'{segment.hex()}' entries"
        )
    elif scheme == "lmdb":
        put_in_lmdb(path, LMDB_ROWS, bytes(40), segment)
    else:
        rocksdict = pytest.importorskip("rocksdict")
        options = rocksdict.Options(raw_mode=True)
        options.set_compression_type(rocksdict.DBCompressionType.none())
        with closing(rocksdict.Rdict(str(path), options)) as database:
            database[b"r" + bytes(40)] = segment


def put_in_lmdb(path: Path, name: bytes, key: bytes, value: bytes) -> None:
    with pytest.importorskip("lmdb").open(str(path), max_dbs=3, lib_version=0) as environment:
        table = environment.open_db(name)
        with environment.begin(table, write=True) as transaction:
            transaction.put(key, value)


@every_backend
def test_unfinished_copy_for_0_14_is_left_out(scheme: str, tmp_path: Path) -> None:
    golden, segment = CURRENT.with_name("release-0.15"), b"an entry that no purge would reach"
    add_start_of_copy(scheme, copy_golden(scheme, tmp_path, golden), segment)
    assert any(segment in each for each in data_in(tmp_path).values())
    assert_expected_contents(golden, scheme, tmp_path)
    assert not any(segment in each for each in data_in(tmp_path).values())


def test_present_lmdb_store_with_a_corrupt_mark_is_not_taken_for_an_empty_old_one(
    tmp_path: Path,
) -> None:
    path = copy_golden("lmdb", tmp_path, CURRENT)
    put_in_lmdb(path, LMDB_META, STORE_KEY, LMDB_MARK[:-1] + b"?")
    assert_refused(tmp_path, "lmdb", CorruptEntry, "fails its checksum")


def test_old_store_with_entries_but_no_metas_is_refused_unchanged(tmp_path: Path) -> None:
    execute(copy_golden("sqlite", tmp_path), "DELETE FROM mosaik_meta")
    assert_refused(tmp_path, "sqlite", CorruptEntry, f"no metadata.*{UNCHANGED}")


def test_old_store_with_a_corrupt_entry_is_migrated_with_that_entry(tmp_path: Path) -> None:
    change = (
        "UPDATE mosaik_rows SET entries = 'text' WHERE rowid = (SELECT min(rowid) FROM mosaik_rows)"
    )
    execute(path := copy_golden("sqlite", tmp_path), change)
    with closing(SqliteLogStore(path)) as store:
        store.open()
        assert b"text" in dict(store.read(0, 1 << 61)).values()


def test_sqlite_store_with_another_table_is_refused_until_that_is_dropped(tmp_path: Path) -> None:
    execute(path := copy_golden("sqlite", tmp_path), "CREATE TABLE notes (text)", "ANALYZE")
    assert_refused(tmp_path, "sqlite", StorageMismatch, "left unchanged.*drop them here: notes")
    execute(path, "DROP TABLE notes")
    assert_expected_contents(OLD, "sqlite", tmp_path)


def test_sqlite_store_whose_index_hides_a_row_is_refused_unchanged(tmp_path: Path) -> None:
    path = copy_golden("sqlite", tmp_path)
    with closing(sqlite3.connect(path)) as connection:
        query = "SELECT rootpage FROM sqlite_master WHERE name LIKE '%autoindex_mosaik_rows%'"
        [(page,)], [(size,)] = connection.execute(query), connection.execute("PRAGMA page_size")
    content = bytearray(path.read_bytes())
    content[(page - 1) * size + 4] -= 1  # The number of cells.
    path.write_bytes(content)
    assert_refused(tmp_path, "sqlite", CorruptEntry, f"(?s)SQLite reports corruption.*{UNCHANGED}")


def test_store_with_too_many_logs_is_refused_unchanged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy_golden("sqlite", tmp_path)
    monkeypatch.setattr(migration, "MAX_GROUPS", 1)
    assert_refused(tmp_path, "sqlite", StorageMismatch, "over 1 logs.*`mosaik log copy` of")
    monkeypatch.setattr(migration, "MAX_GROUPS", 2)
    assert_expected_contents(OLD, "sqlite", tmp_path)


def killed_while_writing(directory: Path, golden: Path = OLD) -> Path:
    """Return a data directory in which the newest segment is only in SQLite's write-ahead log."""
    path, killed = copy_golden("sqlite", directory / "live", golden), directory / "killed"
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        [row] = connection.execute("SELECT * FROM mosaik_rows ORDER BY first DESC LIMIT 1")
        connection.execute("DELETE FROM mosaik_rows WHERE log = ? AND first = ?", row[:2])
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        connection.execute("INSERT INTO mosaik_rows VALUES (?, ?, ?)", row)
        shutil.copytree(path.parent, killed, ignore=shutil.ignore_patterns("*-shm"))
    return killed


@pytest.mark.parametrize("golden", [OLD, OLD / "encrypted"], ids=["plain", "encrypted"])
def test_write_ahead_log_is_migrated_and_its_torn_end_is_not_kept(
    tmp_path: Path, golden: Path
) -> None:
    killed = killed_while_writing(tmp_path, golden)
    wal = (killed / "sqlite.db-wal").read_bytes()
    (killed / "sqlite.db-wal").write_bytes(wal + wal[32 : 32 + 24] + bytes(8192))
    with using_keys(() if golden == OLD else KEYS):
        assert_expected_contents(golden, "sqlite", killed)
    assert not [*killed.glob("*-wal*")]


def test_write_ahead_log_that_has_lost_acknowledged_entries_is_kept(tmp_path: Path) -> None:
    killed = killed_while_writing(tmp_path)
    wal = bytearray((killed / "sqlite.db-wal").read_bytes())
    wal[100] ^= 1
    (killed / "sqlite.db-wal").write_bytes(wal)
    with pytest.raises(CorruptEntry, match="acknowledged"):
        assert_expected_contents(OLD, "sqlite", killed)
    assert {each.name: each.read_bytes() for each in killed.glob("*-wal*")} == {
        "sqlite.db-wal.damaged-1": wal
    }


def test_outdated_write_ahead_log_of_an_old_store_is_refused_unchanged(tmp_path: Path) -> None:
    path = copy_golden("sqlite", tmp_path)
    complete = path.read_bytes()
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("DELETE FROM mosaik_rows WHERE first > 50")
        wal = Path(f"{path}-wal").read_bytes()
    path.write_bytes(complete)
    Path(f"{path}-wal").write_bytes(wal)
    assert_refused(tmp_path, "sqlite", CorruptEntry, "is of another state")


@pytest.mark.slow
def test_deleting_a_store_removes_the_mark_of_its_unreclaimed_space(tmp_path: Path) -> None:
    add(tmp_path, "sqlite")
    (tmp_path / "sqlite.db.converting").touch()
    assert add(tmp_path, "sqlite") == 2
    assert main(["storage", "delete", "sqlite", "--data-dir", str(tmp_path), "--yes"]) == 0
    assert not [*tmp_path.glob("sqlite.db*")]


def lose_a_segment(tmp_path: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        test = test_draft_that_reads_back_differently_does_not_replace_the_store
        test("sqlite", lambda found: found[1:], tmp_path, patch)


test_planted_bug_is_detected = detection_test(
    {
        "the draft is not verified": (lose_a_segment, skips(Migration._require)),
        "SQLite's index is trusted": (
            test_sqlite_store_whose_index_hides_a_row_is_refused_unchanged,
            skips(SqliteTables.check),
        ),
        "SQLite applies any WAL to the old tables": (
            test_outdated_write_ahead_log_of_an_old_store_is_refused_unchanged,
            returns(preflight._View._old_metas, {}),
        ),
        "a saved copy is always discarded": (
            test_write_ahead_log_that_has_lost_acknowledged_entries_is_kept,
            returns(Migration._has_all_acknowledged, True),
        ),
        "the old WAL is restored beside the new file": (
            test_write_ahead_log_that_has_lost_acknowledged_entries_is_kept,
            skips(SqliteDatabase._prepare_replacement),
        ),
    }
)
