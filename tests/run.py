"""Run the test suite and print one line of totals.

``python -m tests.run fast`` runs every feature once. ``slow`` runs the tests marked ``slow`` (many seeds,
mutants, crash states), and ``all`` runs both. Further arguments go to pytest, such as a path or ``-x``.

Two worker processes share the tests. Tests marked ``alone`` measure time, so they run afterwards in a
single process.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

import pytest

ROOT: Final = Path(__file__).resolve().parent.parent

#: The marker expression of each selection.
SELECTIONS: Final = {"fast": "not slow", "slow": "slow", "all": "slow or not slow"}


def run_pytest(markers: str, arguments: list[str]) -> Counter[str]:
    """Run the tests that match a marker expression and count them by outcome."""
    with tempfile.TemporaryDirectory() as scratch:
        report = Path(scratch, "report.xml")
        command = [sys.executable, "-m", "pytest", "-q", "-rfEs", f"--junitxml={report}"]
        command += ["--durations=10", "--durations-min=3", "-m", markers, *arguments]
        status = subprocess.run(command, cwd=ROOT, check=False, stdin=subprocess.DEVNULL).returncode
        counts = count_outcomes(report) if report.exists() else Counter[str]()
    if status not in {pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED}:
        counts["failed"] = max(1, counts["failed"])  # pytest can fail outside of any test
    return counts


def count_outcomes(report: Path) -> Counter[str]:
    """Count the passed, failed and skipped tests of a JUnit report."""
    counts = Counter[str]()
    for case in ElementTree.parse(report).getroot().iter("testcase"):
        tags = {child.tag for child in case}
        if tags & {"failure", "error"}:
            counts["failed"] += 1
        else:
            counts["skipped" if "skipped" in tags else "passed"] += 1
    return counts


def main() -> int:
    """Run the selection named on the command line. Return 1 if a test failed or none ran."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("selection", choices=SELECTIONS)
    parser.add_argument("pytest_arguments", nargs=argparse.REMAINDER)
    given = parser.parse_args()
    markers, arguments = SELECTIONS[given.selection], given.pytest_arguments
    # A shell starts background jobs with SIGINT ignored. Children inherit that, and some tests send SIGINT.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    started = time.monotonic()
    with tempfile.TemporaryDirectory() as bytecode:
        if os.environ.pop("PYTHONDONTWRITEBYTECODE", ""):
            # Hundreds of child processes would each compile every module. Cache outside the tree instead.
            os.environ["PYTHONPYCACHEPREFIX"] = bytecode
        workers = ["-n", "2", "--dist", "worksteal"]
        counts = run_pytest(f"({markers}) and not alone", [*workers, *arguments])
        counts += run_pytest(f"({markers}) and alone", arguments)
    print(f"\nThe tests took {time.monotonic() - started:.0f} s.")
    print(f"{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped")
    return 1 if counts["failed"] or not counts.total() else 0


if __name__ == "__main__":
    sys.exit(main())
