"""The rewrite of an SQLite store makes its copy beside the store, and leaves no data behind."""

import os
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import pytest

from mosaik.errors import StorageFull
from mosaik.storage import open_storage
from mosaik.storage.framework.erase import erase_pruned
from mosaik.storage.registry import deleting_storage
from tests.platforms import needs_linux
from tests.storage.support import PEER, entries, identity

FILES: Final = ["sqlite.db", "sqlite.db.lock", "sqlite.db.watermark"]
#: It holds more than SQLite's cache, below which a temporary database gets no file.
_PURGE: Final = """
import os, sys
from pathlib import Path
from mosaik.primitives.hard_state import LogId, WriteBatch
from mosaik.storage import open_storage
from mosaik.storage.framework.erase import erase_pruned
from tests.storage.support import PEER, entries, identity

with open_storage("sqlite", peer=PEER, data_dir=Path(sys.argv[1])) as store:
    log = store.log(identity())
    for _ in range(8):
        log.append(entries(100, log.last_id, size=10_000))
    log.prune_prefix(100)
    os.utime(os.environ["SQLITE_TMPDIR"], (0, 0))
    erase_pruned(store.shared, log)
    kept = log.get(500)
    replacing = entries(200, LogId(kept.term, kept.index, kept.checksum), term=2, size=10_000)
    store.commit([(log, WriteBatch(truncate_from=501, entries=replacing))])
"""


def names_in(directory: Path) -> list[str]:
    return sorted(each.name for each in directory.iterdir())


@pytest.mark.slow
@needs_linux("SQLITE_TMPDIR, and the modification time of a directory")
def test_rewrite_and_truncation_create_no_file_in_the_temporary_directory(tmp_path: Path) -> None:
    """SQLite deletes a temporary file as soon as it has opened it, so only the directory's time shows it."""
    (temporary := tmp_path / "tmp").mkdir()
    environment = os.environ | {"SQLITE_TMPDIR": str(temporary)}
    command = [sys.executable, "-c", _PURGE, str(tmp_path / "node")]
    subprocess.run(command, env=environment, check=True, timeout=300)
    assert temporary.stat().st_mtime == 0
    assert names_in(tmp_path / "node") == FILES


def test_rewrite_erases_pruned_entries_and_keeps_the_others(tmp_path: Path) -> None:
    node = tmp_path / "a node's 100% #1"  # SQLite gets the path of the copy as a URI.
    with open_storage("sqlite", peer=PEER, data_dir=node) as store:
        log = store.log(identity())
        log.append(erased := entries(50, size=500))
        log.append(kept := entries(50, log.last_id, size=600))
        log.prune_prefix(50)

        def remains() -> list[int]:
            stored = b"".join(each.read_bytes() for each in node.glob("sqlite.db*"))
            return [each.index for each in erased if bytes(each.sealed) in stored]

        assert remains()
        erase_pruned(store.shared, log)
        assert not remains()
        assert store.describe().settings["journal_mode"] == "wal"
        log.append(later := entries(1, log.last_id))
    with open_storage("sqlite", peer=PEER, data_dir=node) as store:
        found = store.log(identity()).get_range(51, 101)
        assert [each.checksum for each in found] == [each.checksum for each in (*kept, *later)]


def test_rewrite_without_room_for_the_copy_leaves_the_store_usable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_arguments: Any, **_options: Any) -> None:
        with closing(connect(":memory:")) as driver:
            driver.execute("PRAGMA max_page_count=1")
            driver.execute("CREATE TABLE beyond (the_limit)")

    connect = sqlite3.connect
    with open_storage("sqlite", peer=PEER, data_dir=tmp_path) as store:
        log = store.log(identity())
        log.append(entries(5))
        with monkeypatch.context() as patch:
            patch.setattr(sqlite3, "connect", full)
            with pytest.raises(StorageFull, match="no room for a copy"):
                erase_pruned(store.shared, log)
        log.append(entries(1, log.last_id))
    assert names_in(tmp_path) == FILES


@pytest.mark.parametrize("is_deleted", [False, True], ids=["opened", "deleted"])
def test_copy_that_a_crash_has_left_goes_when_the_store_is_opened_or_deleted(
    tmp_path: Path, is_deleted: bool
) -> None:
    with open_storage("sqlite", peer=PEER, data_dir=tmp_path) as store:
        store.log(identity()).append(entries(5))
    (tmp_path / "sqlite.db-rewriting").write_bytes((tmp_path / "sqlite.db").read_bytes())
    (tmp_path / "sqlite.db-rewriting-journal").write_bytes(bytes(512))
    if is_deleted:
        with deleting_storage("sqlite", data_dir=tmp_path) as deletion:
            deletion.run()
    else:
        open_storage("sqlite", peer=PEER, data_dir=tmp_path).close()
    assert names_in(tmp_path) == ([] if is_deleted else FILES)
