"""Each test runs in a directory that has the recorded files."""

import shutil
import tarfile
from pathlib import Path

import pytest


@pytest.fixture(scope="session")
def unpacked(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("recorded")
    with tarfile.open(Path(__file__).with_name("recorded.tar.xz")) as archive:
        for member in archive:
            file = archive.extractfile(member)
            assert file is not None
            (directory / member.name).write_bytes(file.read())
            (directory / member.name).chmod(0o600)
    return directory


@pytest.fixture(autouse=True)
def in_recorded(unpacked: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(shutil.copytree(unpacked, tmp_path / "recorded"))
