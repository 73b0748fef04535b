"""``mosaik storage upgrade``: an older store gets the current format and keeps its contents."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from mosaik.cli import main
from mosaik.storage.registry import storage_format
from tests.cli.stores import make_store, run_json
from tests.storage.backends.sql.test_schema import FIRST, NEW, OLD, REVISION
from tests.storage.golden.make import BACKENDS, place_of
from tests.storage.stores import require
from tests.storage.test_golden import GOLDEN

Capsys = pytest.CaptureFixture[str]


@pytest.fixture
def future_schema(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Add a schema revision, as a future mosaik would. Return the directory of the migration scripts."""
    from mosaik.storage.backends.sql import schema

    scripts = tmp_path / "migrations"
    shutil.copytree(schema.migrations(), scripts)
    (scripts / "versions" / f"{NEW}_later.py").write_text(REVISION)
    monkeypatch.setattr(schema, "REVISIONS", (FIRST, OLD, NEW))
    monkeypatch.setattr(schema, "migrations", lambda: scripts)
    return scripts


def test_upgrade_migrates_older_store_once(
    tmp_path: Path, capsys: Capsys, future_schema: Path
) -> None:
    require("sqlite")
    shutil.copytree(GOLDEN / "format-1", tmp_path, dirs_exist_ok=True)
    url = f"sqlite://{place_of('sqlite', tmp_path)}"
    before = [log["last"] for log in run_json(capsys, "log", "inspect", url)["logs"]]
    shutil.copytree(GOLDEN / "format-1", tmp_path, dirs_exist_ok=True)
    assert storage_format(url) == (FIRST, NEW)  # reading the format does not upgrade
    result = run_json(capsys, "storage", "upgrade", url)
    assert result == {
        "url": url,
        "from": "1",
        "to": "2",
        "schema": {"from": FIRST, "to": NEW},
        "converted": 0,
        "upgraded": True,
    }
    result = run_json(capsys, "storage", "upgrade", url)
    assert result == {
        "url": url,
        "from": "2",
        "to": "2",
        "schema": {"from": NEW, "to": NEW},
        "converted": 0,
        "upgraded": False,
    }
    assert [log["last"] for log in run_json(capsys, "log", "inspect", url)["logs"]] == before
    # The golden store records a made-up snapshot. Everything else is intact.
    first, second = run_json(capsys, "log", "verify", url, status=1)["logs"]
    assert ["snapshot-1" in each["reason"] for each in first["findings"]] == [True]
    assert not second["findings"]


def test_upgrade_prints_old_and_new_format(
    tmp_path: Path, capsys: Capsys, future_schema: Path
) -> None:
    require("sqlite")
    shutil.copytree(GOLDEN / "format-1", tmp_path, dirs_exist_ok=True)
    settings = tmp_path / "mosaik.toml"
    settings.write_text('[network]\ndata_dir = "."\n[storage]\nurl = "sqlite"\n')
    arguments = ["storage", "upgrade", "--config", str(settings)]
    assert main(arguments) == 0
    assert f"format 1 to 2, migrated from schema {FIRST} to {NEW}" in capsys.readouterr().out
    assert main(arguments) == 0
    assert "format 2 is up to date" in capsys.readouterr().out


def test_failed_migration_leaves_store_unchanged(
    tmp_path: Path, capsys: Capsys, future_schema: Path
) -> None:
    require("sqlite")
    shutil.copytree(GOLDEN / "format-1", tmp_path, dirs_exist_ok=True)
    script = future_schema / "versions" / f"{NEW}_later.py"
    script.write_text(f"{REVISION}    raise RuntimeError('in the middle')\n")
    assert main(["storage", "upgrade", "sqlite", "--data-dir", str(tmp_path)]) == 1
    assert "in the middle" in capsys.readouterr().err
    assert storage_format("sqlite", data_dir=tmp_path) == (FIRST, NEW)


@pytest.mark.parametrize("backend", BACKENDS)
def test_upgrade_leaves_current_store_unchanged(
    backend: str, tmp_path: Path, capsys: Capsys
) -> None:
    result = run_json(capsys, "storage", "upgrade", make_store(backend, tmp_path))
    assert result["from"] == result["to"] == "2"
    assert result["upgraded"] is False


def test_upgrade_refuses_newer_store(tmp_path: Path, capsys: Capsys) -> None:
    import sqlite3

    url = make_store("sqlite", tmp_path)
    connection = sqlite3.connect(tmp_path / "sqlite.db")
    with connection:
        connection.execute("UPDATE alembic_version SET version_num = '9999'")
    connection.close()
    assert main(["storage", "upgrade", url]) == 1
    assert "the database has schema 9999; this mosaik knows" in capsys.readouterr().err
    assert storage_format(url).current == "9999"


def test_upgrade_requires_exactly_one_existing_store(tmp_path: Path, capsys: Capsys) -> None:
    assert main(["storage", "upgrade", f"sqlite://{tmp_path}/none.db"]) == 1
    assert "there is no store" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())
    (tmp_path / "mosaik.toml").write_text("")
    assert main(["storage", "upgrade", "--config", str(tmp_path / "mosaik.toml")]) == 1
    assert "[storage] url" in capsys.readouterr().err
    assert main(["storage", "upgrade", "lmdb", "--config", "x"]) == 1
    assert "not both" in capsys.readouterr().err
