"""``mosaik recover plan`` compares the chosen store with the configured continuous backup."""

import asyncio
from collections.abc import Sequence
from pathlib import Path

import pytest

from mosaik.admin.force_new.plan import RecoveryPlan, plan_from_bytes
from mosaik.cli import main
from mosaik.storage.backup.bucket.bucket import open_bucket
from mosaik.storage.backup.bucket.end_marker import END_MARKER
from mosaik.storage.backup.bucket.run_format import RunHeader
from tests.cli.recover.survivors import CLUSTER_ID, contents, survivor
from tests.storage.backup.bucket.short import end_listings_early
from tests.storage.support import identity

Capsys = pytest.CaptureFixture[str]


@pytest.fixture(autouse=True)
def configured(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MOSAIK_BACKUP__URL", (tmp_path / "bucket").as_uri())


def ship(directory: Path, *, count: int, term: int = 2, cluster_id: bytes = CLUSTER_ID) -> Path:
    """Ship the log of a voter that is then lost, and return the object's path."""
    _, entries = contents(survivor(directory, 2, count=count, term=term), 2)
    (directory / "bucket").mkdir()
    bucket = open_bucket((directory / "bucket").as_uri())
    stored = asyncio.run(bucket.put_run(RunHeader(identity().group, cluster_id), entries))
    return directory / "bucket" / stored.name


def plan(directory: Path, voters: Sequence[int] = (1, 2, 3), *options: str) -> RecoveryPlan:
    """Plan with one survivor, whose log ends at entry 100 of term 2."""
    output = directory / "plan.json"
    url = survivor(directory, 1, voters=voters)
    assert main(["recover", "plan", url, "-o", str(output), *options]) == 0
    return plan_from_bytes(output.read_bytes())


@pytest.mark.parametrize("voters", [(1, 2, 3), (1, 2)])
def test_plan_that_ignores_a_newer_backup_names_the_lost_entries(
    tmp_path: Path, capsys: Capsys, voters: Sequence[int]
) -> None:
    ship(tmp_path, count=120)
    assert not plan(tmp_path, voters, "--ignore-backup").complete
    out, err = capsys.readouterr()
    assert "ENTRIES 101 TO 120 ARE LOST" in out
    assert f"--cluster {CLUSTER_ID[:8].hex()}" in err


@pytest.mark.parametrize(("count", "term"), [(120, 2), (90, 3)])
def test_plan_behind_the_backup_is_refused_and_names_the_restore(
    tmp_path: Path, capsys: Capsys, count: int, term: int
) -> None:
    ship(tmp_path, count=count, term=term)
    output = tmp_path / "plan.json"
    assert main(["recover", "plan", survivor(tmp_path, 1), "-o", str(output)]) != 0
    assert not output.exists()
    error = capsys.readouterr().err
    assert "mosaik log restore" in error
    assert "--ignore-backup" in error


def test_plan_that_may_lose_commands_says_that_it_knows_no_backup(
    tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("MOSAIK_BACKUP__URL")
    plan(tmp_path)
    assert "plan again with --config" in capsys.readouterr().err


@pytest.mark.parametrize(("count", "cluster_id"), [(100, CLUSTER_ID), (120, b"x" * 32)])
def test_plan_ignores_a_backup_that_is_no_newer_or_of_another_cluster(
    tmp_path: Path, capsys: Capsys, count: int, cluster_id: bytes
) -> None:
    ship(tmp_path, count=count, cluster_id=cluster_id)
    assert plan(tmp_path, (1, 2)).complete
    error = capsys.readouterr().err
    assert "mosaik log restore" not in error
    assert "the end of the backup is unverified" in error


@pytest.mark.parametrize("reason", ["corrupt", "Mount its share", "timed out", "ends early"])
def test_plan_with_an_unreadable_backup_is_refused_unless_it_is_ignored(
    tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch, reason: str
) -> None:
    if reason == "timed out":
        monkeypatch.setattr("mosaik.admin.force_new.shipped._LIST_TIMEOUT", 0)
    if reason == "ends early":
        ship(tmp_path, count=120).with_name(END_MARKER).touch()
        end_listings_early(monkeypatch, 1)
    if reason == "corrupt":
        ship(tmp_path, count=90).write_bytes(b"corrupt")
    output = tmp_path / "plan.json"
    command = ["recover", "plan", survivor(tmp_path, 1), "-o", str(output)]
    assert main(command) != 0
    assert not output.exists()
    error = capsys.readouterr().err
    assert reason in error
    assert "--ignore-backup" in error
    assert main([*command, "--ignore-backup"]) == 0
    assert "not compared with the continuous backup" in capsys.readouterr().err
