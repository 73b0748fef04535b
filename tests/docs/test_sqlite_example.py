"""The tests of the replicated SQLite example pass when they are run as its README says."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.pages import ROOT


@pytest.mark.slow
@pytest.mark.timeout(240)
def test_replicated_sqlite_example_passes_its_tests(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", f"--basetemp={tmp_path}"]
    directory = ROOT / "examples" / "replicated-sqlite"
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=200)
    assert done.returncode == 0, done.stdout + done.stderr
