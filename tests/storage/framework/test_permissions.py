"""A built-in store's files are private to their owner, also in a directory that existed before."""

import os
import stat
from collections.abc import Generator
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.platforms import needs_posix
from tests.storage.adapter.log_stores import append, make

pytestmark = needs_posix("modes of files")


@pytest.fixture
def volume(tmp_path: Path) -> Generator[Path]:
    previous = os.umask(0o022)
    (tmp_path / "volume").mkdir()
    yield tmp_path / "volume"
    os.umask(previous)


def exposed(directory: Path) -> list[str]:
    """Return the files with entries that another user can read."""
    if not directory.stat().st_mode & (stat.S_IXGRP | stat.S_IXOTH):
        return []
    readable = [each for each in directory.iterdir() if each.stat().st_mode & 0o044]
    return [each.name for each in readable if b"1.1....." in each.read_bytes()]


@pytest.mark.slow_variants
@pytest.mark.parametrize("scheme", ["sqlite", "lmdb", "rocksdb"])
def test_no_other_user_can_read_a_new_or_a_restored_store(
    scheme: str, volume: Path, caplog: pytest.LogCaptureFixture
) -> None:
    store = make(scheme, volume / "log.db" if scheme == "sqlite" else volume)
    append(store, 1)
    assert exposed(volume) == []
    for path in volume, *volume.iterdir():
        path.chmod(0o755)
    assert exposed(volume) != []
    append(store, 1)
    assert exposed(volume) == []
    assert not caplog.records


def test_store_warns_and_opens_if_it_may_not_change_the_mode(
    volume: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(Path, "chmod", Mock(side_effect=PermissionError))
    assert append(make("rocksdb", volume), 1) == 1
    assert f"chmod go= {volume}" in caplog.text


def test_directory_that_holds_other_files_keeps_its_mode(
    volume: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (volume / "index.html").touch()
    append(make("rocksdb", volume), 1)
    assert stat.S_IMODE(volume.stat().st_mode) == 0o755
    assert "a directory of its own" in caplog.text
