"""The lower bounds in pyproject.toml are true: the README's program runs on exactly those versions."""

import re
import subprocess
import sys
import tomllib
from itertools import chain
from pathlib import Path

import pytest

from tests.docs.pages import README, ROOT, python_blocks

PIP = (sys.executable, "-m", "pip", "--disable-pip-version-check")


def lowest_versions() -> list[str]:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    optional = project["optional-dependencies"].values()
    requirements = chain(project["dependencies"], *optional)
    declared = {each.partition(";")[0] for each in requirements if not each.startswith("mosaik")}
    assert all(re.fullmatch(r"[\w.\[\]-]+>=[\d.]+", each) for each in declared), declared
    return sorted(each.replace(">=", "==") for each in declared)


def run(*command: str | Path, cwd: Path = ROOT) -> str:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_readme_program_runs_on_the_lowest_declared_versions(tmp_path: Path) -> None:
    probe = (
        *PIP,
        "download",
        "--no-deps",
        "--retries=0",
        "--timeout=10",
        "-d",
        tmp_path,
        "aiofiles",
    )
    if subprocess.run(probe, capture_output=True, check=False).returncode:
        pytest.skip("the package index is unreachable")
    python = tmp_path / "venv" / "bin" / "python"
    run(sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv")
    run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path)
    (wheel,) = tmp_path.glob("mosaik_raft*.whl")
    run(
        *PIP,
        "--python",
        python,
        "install",
        "--no-compile",
        "--only-binary=:all:",
        wheel,
        *lowest_versions(),
    )

    program = python_blocks(README)[0]
    assert program.count(".join()") == 1
    for backend in ("sqlite", "lmdb", "rocksdb"):
        directory = tmp_path / backend
        directory.mkdir()
        selected = program.replace(".join()", f'.with_log_storage("{backend}").join()')
        (directory / "tally.py").write_text(selected)
        assert "counted to 1" in run(python, "tally.py", cwd=directory)
        assert "counted to 2" in run(python, "tally.py", cwd=directory)
    assert "postgresql" in run(python, "-m", "mosaik", "storage", "list", cwd=tmp_path)
