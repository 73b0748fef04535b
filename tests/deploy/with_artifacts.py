"""The wheel and the source archive install and work on the oldest and the newest supported Python.

`make test-release` runs this file. It needs the package index, and both Pythons on the path.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

from mosaik import __version__
from tests.docs.pages import README, ROOT, python_blocks

_SUPPORTED: Final = re.findall(r'Python :: (3\.\d+)"', (ROOT / "pyproject.toml").read_text())
#: Without the variable through which a new environment would import this clone.
_ENVIRON: Final = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}


def run(*command: str | Path, cwd: Path) -> str:
    done = subprocess.run(command, cwd=cwd, env=_ENVIRON, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("dist")
    run(sys.executable, "-m", "hatchling", "build", "-d", directory, cwd=ROOT)
    return directory


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("extras", ["", "[all]"], ids=["no extras", "all"])
@pytest.mark.parametrize("suffix", ["whl", "tar.gz"])
@pytest.mark.parametrize("version", [_SUPPORTED[0], _SUPPORTED[-1]])
def test_readme_program_runs_in_a_clean_installation(
    dist: Path, version: str, suffix: str, extras: str, tmp_path: Path
) -> None:
    interpreter = shutil.which(f"python{version}")
    assert interpreter, f"python{version} is not on the path: conda create python={version}"
    (artifact,) = dist.glob(f"*.{suffix}")
    python, command = tmp_path / "venv/bin/python", tmp_path / "venv/bin/mosaik"
    run(interpreter, "-m", "venv", "--without-pip", "venv", cwd=tmp_path)
    pip = (sys.executable, "-m", "pip", "--python", python)
    run(*pip, "install", "--no-compile", f"{artifact}{extras}", cwd=tmp_path)
    assert __version__ in run(command, "--version", cwd=tmp_path)

    (tmp_path / "tally.py").write_text(python_blocks(README)[0])
    first = subprocess.run(
        [python, "tally.py"], cwd=tmp_path, env=_ENVIRON, capture_output=True, text=True
    )
    if first.returncode and not extras:
        print(remedy := first.stderr.splitlines()[-1])
        assert re.search(r"pip install 'mosaik-raft\[\w+\]'", remedy), first.stderr
    else:
        assert "counted to 1" in first.stdout, first.stderr
        print(second := run(python, "tally.py", cwd=tmp_path))
        assert "counted to 2" in second
    print(run(command, "storage", "list", cwd=tmp_path))
    shutil.rmtree(tmp_path / "venv")
