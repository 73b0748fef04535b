"""Run the test suite and print one line of totals.

``python -m tests.run fast`` runs every feature once. ``slow`` runs the other tests, ``landing`` those of them
that `tests.landing` selects, and ``all`` every test.
Further arguments go to pytest, such as a path or ``-x``. ``--package storage`` names the tests of
``mosaik/storage``.

Tests spend half of their time waiting for processes, disks and timers, so three worker processes share them
even on two cores. Two more workers run the slow `SIMULATIONS` at the lowest priority, on the CPU time that is
left.
"""

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Collection, Generator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

import pytest

from tests.landing import ROOT, files_in, files_of, find_change, select

#: The marker expression of each selection.
SELECTIONS: Final = {
    "fast": "not slow",
    "slow": "slow",
    # `.ci/run` runs the fast tests as an ordinary user, so this is their only run as root.
    "landing": "(slow or root) and not campaign",
    "all": "slow or not slow",
}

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
    """The number of tests by outcome, the CPU time of each file, and the reason of each failure."""

    outcomes: Counter[str] = field(default_factory=Counter[str])
    costs: defaultdict[str, float] = field(default_factory=lambda: defaultdict(float))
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
            for noted in case.iterfind("properties/property[@name='cost']"):
                cost, test = noted.attrib["value"].split(maxsplit=1)
                self.costs[test.partition("::")[0]] += float(cost)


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
            command = ["nice", "-n", "19", *command, "-o", "faulthandler_timeout=0"]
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


def run_selection(selection: str, files: Collection[str], arguments: Sequence[str]) -> Totals:
    """Run a selection in these files. Without any, pytest finds the tests that the arguments name."""
    totals, markers = Totals(), SELECTIONS[selection]
    simulations = [] if selection == "fast" else [path for path in SIMULATIONS if path in files]
    others = sorted(path for path in files if path not in simulations)
    with ExitStack() as stack:
        if simulations:
            background = [*WORKERS, "2", *simulations, *arguments]
            stack.enter_context(running_pytest(totals, markers, background, background=True))
        stack.enter_context(running_pytest(totals, markers, [*WORKERS, "3", *others, *arguments]))
    return totals


def landing_files() -> list[str]:
    """Say which commit the change is compared with, and return the test files for it."""
    if change := find_change():
        base, changed = change
        files = select(changed)
        print(
            f"{len(changed)} files differ from {base:.9}, so the slow tests of {len(files)} files run."
        )
        return files
    print(
        "There is no commit to compare with, so all packages are tested. MOSAIK_BASE can name one."
    )
    return select(None)


def print_costliest(costs: Mapping[str, float]) -> None:
    """Print the files whose tests cost most."""
    print("\nThe costliest files, in seconds of CPU time:")
    for path in sorted(costs, key=costs.__getitem__, reverse=True)[:COSTLIEST]:
        print(f"{costs[path]:6.0f} s  {path}")


def main() -> int:
    """Run the selection named on the command line. Return 1 if a test failed or none ran."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--package", help="run only the tests of this package, such as storage")
    parser.add_argument("selection", choices=SELECTIONS)
    parser.add_argument("pytest_arguments", nargs=argparse.REMAINDER)
    given = parser.parse_args()
    files: Collection[str] = ()
    if given.package:
        if not (files := files_of(given.package)):
            parser.error(
                f"mosaik has no package {given.package!r} with tests; name one such as storage"
            )
    elif given.selection == "landing":
        files = landing_files()
    elif given.selection != "fast" and not given.pytest_arguments:
        files = files_in([""])
    sys.stdout.flush()
    # A shell starts background jobs with SIGINT ignored. Children inherit that, and some tests send SIGINT.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    started = time.monotonic()
    # Hundreds of child processes would each compile every module.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    totals = run_selection(given.selection, files, given.pytest_arguments)
    counts = totals.outcomes
    print_costliest(totals.costs)
    for failure in totals.failures:  # Again, because they are far up in a long output.
        print(f"\nFAILED {failure}")
    print(f"\nThe tests took {time.monotonic() - started:.0f} s.")
    print(f"{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped")
    return 1 if counts["failed"] or not counts.total() else 0


if __name__ == "__main__":
    sys.exit(main())
