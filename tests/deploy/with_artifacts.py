"""The wheel, the source archive and a git URL install and work on the oldest and the newest supported Python.

`make test-release` runs this file. It needs the package index, and both Pythons on the path.
"""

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
@pytest.mark.parametrize(
    ("source", "extra"), [("whl", "testing"), ("tar.gz", "all,testing"), ("git", "testing")]
)
@pytest.mark.parametrize("version", [_SUPPORTED[0], _SUPPORTED[-1]])
def test_readme_programs_run_without_a_warning_in_a_clean_installation(
    dist: Path, version: str, source: str, extra: str, tmp_path: Path
) -> None:
    interpreter = shutil.which(f"python{version}")
    assert interpreter, f"python{version} is not on the path: conda create python={version}"
    url = f"git+{ROOT.as_uri()}" if source == "git" else next(dist.glob(f"*.{source}")).as_uri()
    python, command = tmp_path / "venv/bin/python", tmp_path / "venv/bin/mosaik"
    run(interpreter, "-m", "venv", "--without-pip", "venv", cwd=tmp_path)
    install = (sys.executable, "-m", "pip", "--python", python, "install", "--no-compile")
    program, crash_test = python_blocks(README)

    run(*install, f"mosaik-raft @ {url}", cwd=tmp_path)
    assert __version__ in run(command, "--version", cwd=tmp_path)
    (tmp_path / "tally.py").write_text(program)
    for count in 1, 2:
        strict = [python, "-W", "error", "tally.py"]
        done = subprocess.run(strict, cwd=tmp_path, env=_ENVIRON, capture_output=True, text=True)
        assert (done.stdout, done.stderr) == (f"counted to {count}\n", "")

    run(*install, f"mosaik-raft[{extra}] @ {url}", cwd=tmp_path)
    (tmp_path / "test_count.py").write_text(crash_test)
    (setting,) = re.findall(r"pytest's configuration has `(.+?)`", README.read_text())
    (tmp_path / "pyproject.toml").write_text(f"[tool.pytest.ini_options]\n{setting}\n")
    pytest_run = [python, "-m", "pytest", "-q", "test_count.py"]
    done = subprocess.run(pytest_run, cwd=tmp_path, env=_ENVIRON, capture_output=True, text=True)
    assert re.match(r"1 passed in ", done.stdout.splitlines()[-1]), done.stdout
    assert done.stderr == ""  # A plugin's warning at the start is not in pytest's summary.
    print(run(command, "storage", "list", cwd=tmp_path))
    shutil.rmtree(tmp_path / "venv")
