"""Tests that need strace are skipped without it, and fail if `MOSAIK_REQUIRE` lists it."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.storage.stores import ROOT, require

#: One test of the kit itself and one conformance test.
TESTS = (
    "tests/testing/storage/test_mutants.py::test_correct_backend_passes_rule[POWER-01]",
    "tests/testing/storage/test_conformance.py::TestLmdb::test_rule[POWER-01]",
)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("required", "outcome"), [("", "skipped"), ("shared-data,strace", "failed")]
)
def test_missing_strace_skips_unless_required(required: str, outcome: str, tmp_path: Path) -> None:
    require("lmdb")
    environment = {**os.environ, "MOSAIK_REQUIRE": required, "PATH": str(tmp_path)}
    options = ["-q", "-p", "no:cacheprovider", "-p", "no:xdist"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options, *TESTS],
        env=environment,
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    last = done.stdout.strip().splitlines()[-1]
    assert outcome in last, done.stdout
    assert "passed" not in last, done.stdout
    assert ("strace is required: " in done.stdout) == (outcome == "failed"), done.stdout
