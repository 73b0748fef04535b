"""Run the nodes of a test cluster on a chosen version of Python."""

import shlex
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from bench.report import ROOT
from mosaik.testing import Cluster
from tests.golden.previous_release.client import TIMEOUT
from tests.golden.previous_release.mixed_group import start


def python_of(version: str, directory: Path) -> str:
    """Return a Python of this version that has mosaik's dependencies, or skip the test."""
    if sys.version.startswith(f"{version}."):
        return sys.executable
    found = shutil.which(f"python{version}")
    if not found or subprocess.run([found, "-m", "venv", "--without-pip", directory]).returncode:
        pytest.skip(f"this needs python{version} on the path")
    python = str(directory / "bin" / "python")
    needed = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    pip = [sys.executable, "-m", "pip", "--python", python, "install", "--quiet", "--no-compile"]
    subprocess.run([*pip, "-c", ROOT / "constraints.txt", *needed], check=True)
    return python


def runtime(directory: Path, python: str, source: Path = ROOT) -> Path:
    """Make `directory` the place in which a node runs with this Python and this source of mosaik."""
    directory.mkdir()
    path = shlex.quote(f"{source}:{ROOT}")
    (directory / "python.sh").write_text(f'PYTHONPATH={path} exec {shlex.quote(python)} "$@"')
    return directory


def cluster_of(directory: Path, machine: str, nodes: int) -> Cluster:
    """Return a cluster of a machine in `machines.py`, whose nodes `move` starts."""
    return Cluster(
        directory,
        nodes=nodes,
        machine=f"{__package__}.machines:{machine}",
        consensus={"bootstrap_delay": 0.1, "election_timeout": 2.0},
        wrapper=["sh", "-c", 'shift; exec sh python.sh "$@"', "sh"],
    )


async def move(nodes, to: Path) -> None:
    """Restart some nodes in a `runtime`."""
    for node in nodes:
        if node.is_running:
            await node.stop(timeout=TIMEOUT)
    await start((node, to) for node in nodes)
