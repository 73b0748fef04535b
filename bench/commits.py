"""Installs an earlier commit beside this tree, and runs processes on either."""

import os
import subprocess
import sys
from pathlib import Path

from bench.processes import NotRun
from bench.report import ROOT

__all__ = ["install", "install_tree", "wrapper_of"]


def wrapper_of(source: Path) -> list[str]:
    """Return the prefix of a command that imports mosaik from a directory."""
    # Both versions may cache their bytecode, and neither imports from the working directory.
    path = f"PYTHONPATH={source}{os.pathsep}{ROOT}"
    return ["env", "-u", "PYTHONDONTWRITEBYTECODE", "PYTHONSAFEPATH=1", path]


def install(directory: Path, commit: str) -> Path:
    """Install a commit below a directory, and return where to import it from. May raise `NotRun`."""
    source = directory / "source.tar"
    # Another user may own the clone.
    git = ["git", "-c", f"safe.directory={ROOT}", "-C", str(ROOT)]
    git += ["archive", "--prefix=mosaik/", "-o", str(source), commit]
    try:
        subprocess.run(git, check=True, capture_output=True)
    except OSError, subprocess.CalledProcessError:
        raise NotRun(f"this needs git and a clone that has the commit {commit}") from None
    return install_tree(directory / "installed", source)


def install_tree(target: Path, source: Path = ROOT) -> Path:
    """Install this tree with its uncommitted changes, or another source, and return ``target``."""
    pip = [sys.executable, "-m", "pip", "install", "--no-deps", "--no-build-isolation"]
    subprocess.run([*pip, "--target", str(target), str(source)], check=True, capture_output=True)
    return target
