"""Every step of a move can be repeated or undone: ``log copy``, ``storage delete`` and their defaults."""

import io
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from mosaik.cli import main
from mosaik.errors import UnexpectedStore
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage import open_existing
from mosaik.storage.data_dir.store_check import StoreCheck
from tests.admin.logs import IDENTITY
from tests.cli.log.copies import SERVERS, Capsys, content
from tests.cli.stores import make_store, run_json
from tests.storage.stores import require, url_of


@pytest.fixture
def source(tmp_path: Path) -> str:
    return make_store("sqlite", tmp_path, 20)


@pytest.fixture(params=["sqlite", "lmdb", "rocksdb", "class", *SERVERS])
def targets(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[list[str]]:
    """Two stores side by side."""
    backend, places = request.param, [tmp_path / "raft", tmp_path / "raft-2"]
    if backend in SERVERS:
        from tests.storage.backends.sql.servers import KINDS, ServerUnderTest, find_or_skip

        with closing(ServerUnderTest(KINDS[backend], *find_or_skip(KINDS[backend]))) as server:
            yield [server.url(each) for each in places]
    elif backend == "class":
        yield [f"python://{each}?class=examples.journal:Journal" for each in places]
    else:
        require(backend)
        yield [f"{backend}://{each}" for each in places]


def interrupt(step: str, command: list[str]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(step, Mock(side_effect=KeyboardInterrupt))
        assert main(command) == 130


@pytest.mark.slow_variants
def test_interrupted_copy_is_refused_and_then_replaced(
    source: str, targets: list[str], tmp_path: Path
) -> None:
    copy = ["log", "copy", source, targets[0], "--data-dir", str(tmp_path)]
    for step in ("complete_log", "activate_logs"):
        interrupt(f"mosaik.admin.copy.{step}", copy)
        with open_existing(targets[0]) as store, pytest.raises(UnexpectedStore, match="Repeat"):
            StoreCheck(tmp_path, IDENTITY).accept(store.log(IDENTITY))
    assert main(copy) == 0
    assert content(targets[0]) == content(source)


def test_interrupted_restore_is_replaced(source: str, tmp_path: Path) -> None:
    assert main(["log", "backup", source, str(tmp_path / "backup")]) == 0
    restore = ["log", "restore", str(tmp_path / "backup"), url_of("sqlite", tmp_path / "new")]
    interrupt("mosaik.admin.restore.activate_logs", restore)
    assert main(restore) == 0


def test_copy_keeps_replica_that_its_group_quarantined(source: str, tmp_path: Path) -> None:
    target = make_store("sqlite", tmp_path / "other", 30)
    with open_existing(target) as store:
        log = store.log(IDENTITY)
        log.write(WriteBatch(hard_state=replace(log.hard_state, quarantine=True)))
    assert main(["log", "copy", source, target]) == 1
    assert len(content(target)[1]) == 30


@pytest.mark.slow_variants
def test_delete_undoes_a_copy_and_spares_open_and_other_stores(
    source: str, targets: list[str], tmp_path: Path, capsys: Capsys
) -> None:
    node = ["--data-dir", str(tmp_path)]
    for each in targets:
        assert main(["log", "copy", source, each, *node]) == 0
    delete = ["storage", "delete", targets[0], "--yes", *node]
    with open_existing(targets[0]):
        assert main(delete) == 1
    assert run_json(capsys, *delete)["entries"] == {IDENTITY.group.hex(): 20}
    assert main(delete) == 1
    assert "there is no store" in capsys.readouterr().err
    assert main(["log", "copy", targets[1], targets[0], *node]) == 0
    assert content(targets[0]) == content(source)


def test_delete_lists_entries_and_asks(
    source: str, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("no\n"))
    assert main(["storage", "delete", source]) == 1
    assert "20 entries (1 to 20)" in capsys.readouterr().err
    assert len(content(source)[1]) == 20


def test_interrupted_delete_of_corrupt_store_can_be_repeated(source: str, tmp_path: Path) -> None:
    (tmp_path / "sqlite.db").write_bytes(b"corrupt")
    delete = ["storage", "delete", source, "--yes"]
    interrupt("mosaik.storage.framework.deletion.sync_directory", delete)
    assert main(delete) == 0
    assert not [*tmp_path.iterdir()]


def test_delete_refuses_foreign_database(tmp_path: Path) -> None:
    (tmp_path / "sqlite.db").write_bytes(b"the application's")
    assert main(["storage", "delete", url_of("sqlite", tmp_path), "--yes"]) == 1
    assert (tmp_path / "sqlite.db").exists()


def test_configured_data_dir_applies_only_to_stores_of_the_node(tmp_path: Path) -> None:
    make_store("sqlite", tmp_path / "node", 20)
    (tmp_path / "node.toml").write_text("[network]\ndata_dir = 'node'")
    config, backup = ["--config", str(tmp_path / "node.toml")], str(tmp_path / "backup")
    assert main(["log", "backup", "sqlite", backup, *config]) == 0
    assert main(["log", "restore", backup, url_of("sqlite", tmp_path / "trial"), *config]) == 0
    assert not (tmp_path / "node" / "manifest").exists()
