"""The advice for a backend whose driver is missing."""

import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from mosaik.errors import StorageUnavailable
from mosaik.storage import extras, list_backends, open_storage


def problems(monkeypatch: pytest.MonkeyPatch, directory: Path, minor: int) -> list[str]:
    """Return what opening and listing say about RocksDB on Python 3.minor, without its driver."""
    monkeypatch.setitem(sys.modules, "rocksdict", None)
    monkeypatch.setattr(extras, "sys", SimpleNamespace(version_info=(3, minor, 0)))
    with pytest.raises(StorageUnavailable) as raised:
        open_storage("rocksdb", data_dir=directory, peer=bytes(32))
    (listed,) = (each for each in list_backends() if each.scheme == "rocksdb")
    return [str(raised.value), listed.problem]


def test_error_names_other_backends_on_a_python_without_the_driver(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    for problem in problems(monkeypatch, tmp_path, 15):
        assert "does not exist for Python 3.15" in problem
        assert "backends: lmdb, mariadb, postgresql, sqlite" in problem
        assert "pip install" not in problem


def test_error_advises_the_extra_on_a_python_with_the_driver(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    for problem in problems(monkeypatch, tmp_path, 14):
        assert "pip install 'mosaik-raft[rocksdb]'" in problem
