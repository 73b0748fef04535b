"""Run the test suite and print one line of totals.

``python -m tests.run fast`` runs every feature once. ``slow`` runs the tests marked ``slow`` (many seeds,
mutants, crash states), and ``all`` runs both. Further arguments go to pytest, such as a path or ``-x``.

Tests spend half of their time waiting for processes, disks and timers, so three worker processes share them
even on two cores. Two more workers run the slow `SIMULATIONS` at the lowest priority, on the CPU time that is
left. Tests marked ``alone`` measure time, so they run afterwards in a single process.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Generator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

import pytest

ROOT: Final = Path(__file__).resolve().parent.parent

#: The marker expression of each selection.
SELECTIONS: Final = {"fast": "not slow", "slow": "slow", "all": "slow or not slow"}

#: Tests that never wait and read no real clock, so they pass however slowly they run. Their timeouts
#: count CPU time (see conftest.py).
SIMULATIONS: Final = (
    "tests/simulation/selftest/test_seeds.py",
    "tests/simulation/selftest/test_bugs.py",
    "tests/simulation/selftest/test_faults.py",
    "tests/simulation/selftest/test_liveness.py",
    "tests/simulation/selftest/test_workload.py",
    "tests/simulation/core/test_simulation.py",
    "tests/consensus/test_mutants.py",
    "tests/consensus/test_rules.py",
    "tests/consensus/test_steady.py",
)

WORKERS: Final = ("--dist", "worksteal", "-n")
#: The number of files in the summary of durations.
COSTLIEST: Final = 15


@dataclass
class Totals:
    """The number of tests by outcome, their seconds by file, and the reason of each failure."""

    outcomes: Counter[str] = field(default_factory=Counter[str])
    seconds: defaultdict[str, float] = field(default_factory=lambda: defaultdict(float))
    failures: list[str] = field(default_factory=list[str])

    def add_report(self, report: Path) -> None:
        """Add the tests of a JUnit report."""
        for case in ElementTree.parse(report).getroot().iter("testcase"):
            tags = {child.tag for child in case}
            if problems := case.findall("failure") + case.findall("error"):
                self.outcomes["failed"] += 1
                self.failures.append(f"{case.get('name')}: {problems[0].get('message', ''):.1000}")
            else:
                self.outcomes["skipped" if "skipped" in tags else "passed"] += 1
            # The class name is the module's name, followed by that of the class if there is one.
            module = case.get("classname", "").partition(".Test")[0]
            self.seconds[module.replace(".", "/") + ".py"] += float(case.get("time", 0))


@contextmanager
def running_pytest(
    totals: Totals, markers: str, arguments: Sequence[str], *, background: bool = False
) -> Generator[None]:
    """Start the tests that match a marker expression. On exit, wait for them and add their results.

    Tests in the background have the lowest priority, and their output is printed when they end.
    """
    with tempfile.TemporaryDirectory() as scratch, tempfile.TemporaryFile("w+") as output:
        report = Path(scratch, "report.xml")
        command = [sys.executable, "-m", "pytest", "-q", "-rfEs", f"--junitxml={report}"]
        command += ["--durations=10", "--durations-min=3", "-m", markers, *arguments]
        if background:
            command = ["nice", "-n", "19", *command, "-o", "faulthandler_timeout=5000"]
        stdout = output if background else None
        with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=stdout) as child:
            yield
            status = child.wait()
        output.seek(0)
        print(output.read(), end="", flush=True)
        if report.exists():
            totals.add_report(report)
    if status not in {pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED}:
        # pytest can fail outside of any test.
        totals.outcomes["failed"] = max(1, totals.outcomes["failed"])


def run_selection(selection: str, arguments: Sequence[str]) -> Totals:
    """Run a selection. With arguments, which may name any tests, nothing runs in the background."""
    totals, markers = Totals(), SELECTIONS[selection]
    shared = f"({markers}) and not alone"
    with ExitStack() as stack:
        chosen = arguments
        if selection != "fast" and not arguments:
            chosen = [f"--ignore={path}" for path in SIMULATIONS]
            simulations = [*WORKERS, "2", *SIMULATIONS]
            stack.enter_context(running_pytest(totals, shared, simulations, background=True))
        stack.enter_context(running_pytest(totals, shared, [*WORKERS, "3", *chosen]))
    if selection != "fast":  # every test that runs alone is slow
        with running_pytest(totals, f"({markers}) and alone", arguments):
            pass
    return totals


def print_costliest(seconds: Mapping[str, float]) -> None:
    """Print the files whose tests took longest."""
    print("\nThe costliest files (* may include time spent waiting at the lowest priority):")
    for path in sorted(seconds, key=seconds.__getitem__, reverse=True)[:COSTLIEST]:
        print(f"{seconds[path]:6.0f} s  {path}{' *' if path in SIMULATIONS else ''}")


def main() -> int:
    """Run the selection named on the command line. Return 1 if a test failed or none ran."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("selection", choices=SELECTIONS)
    parser.add_argument("pytest_arguments", nargs=argparse.REMAINDER)
    given = parser.parse_args()
    # A shell starts background jobs with SIGINT ignored. Children inherit that, and some tests send SIGINT.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    started = time.monotonic()
    # Hundreds of child processes would each compile every module.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    totals = run_selection(given.selection, given.pytest_arguments)
    counts = totals.outcomes
    print_costliest(totals.seconds)
    for failure in totals.failures:  # Again, because they are far up in a long output.
        print(f"\nFAILED {failure}")
    print(f"\nThe tests took {time.monotonic() - started:.0f} s.")
    print(f"{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped")
    return 1 if counts["failed"] or not counts.total() else 0


if __name__ == "__main__":
    sys.exit(main())
