"""Installs an earlier commit beside this tree, and runs processes on either."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from bench.processes import NotRun
from bench.report import ROOT

__all__ = ["install", "wrapper_of"]


def wrapper_of(source: Path) -> list[str]:
    """Return the prefix of a command that imports mosaik from a directory."""
    # Both versions may cache their bytecode, and neither imports from the working directory.
    path = f"PYTHONPATH={source}{os.pathsep}{ROOT}"
    return ["env", "-u", "PYTHONDONTWRITEBYTECODE", "PYTHONSAFEPATH=1", path]


def install(directory: Path, commit: str) -> Path:
    """Install a commit below a directory, and return where to import it from. May raise `NotRun`."""
    source, target = directory / "source.tar", directory / "installed"
    # Another user may own the clone.
    git = ["git", "-c", f"safe.directory={ROOT}", "-C", str(ROOT)]
    git += ["archive", "--prefix=mosaik/", "-o", str(source), commit]
    pip = [sys.executable, "-m", "pip", "install", "--no-deps", "--no-build-isolation"]
    try:
        subprocess.run(git, check=True, capture_output=True)
    except OSError, subprocess.CalledProcessError:
        raise NotRun(f"this needs git and a clone that has the commit {commit}") from None
    subprocess.run([*pip, "--target", str(target), str(source)], check=True, capture_output=True)
    return target
