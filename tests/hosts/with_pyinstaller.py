"""A program that PyInstaller has frozen without options finds the backends and the data files."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from mosaik import ConfigError
from mosaik.testing.servers.postgres import postgres_server

# The first test also waits for PyInstaller.
pytestmark = pytest.mark.timeout(1200)


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("frozen")
    # From within the clone, PyInstaller would take its sources and not the wheel.
    script = shutil.copy(Path(__file__).with_name("frozen.py"), directory)
    subprocess.run([sys.executable, "-m", "PyInstaller", script], cwd=directory, check=True)
    return directory / "dist" / "frozen" / "frozen"


def run_twice(program: Path, url: str, directory: Path) -> list[int]:
    return [int(subprocess.check_output([program, url], cwd=directory)) for _ in range(2)]


@pytest.mark.parametrize("backend", ["sqlite", "lmdb", "rocksdb"])
def test_frozen_program_keeps_its_log_in_files(program: Path, backend: str, tmp_path: Path) -> None:
    if backend == "rocksdb":
        pytest.importorskip("rocksdict")
    assert run_twice(program, backend, tmp_path) == [1, 2]


def test_frozen_program_keeps_its_log_in_postgresql(program: Path, tmp_path: Path) -> None:
    try:
        server = postgres_server()
    except ConfigError as error:
        pytest.skip(str(error))
    with server:
        url = server.url("postgresql://postgres:{password}@{host}:{port}/postgres")
        assert run_twice(program, url, tmp_path) == [1, 2]
