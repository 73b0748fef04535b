"""Run the test suite and print one line of totals.

``python -m tests.run fast`` runs every feature once. ``slow`` runs the tests marked ``slow`` (many seeds,
mutants, crash states), ``landing`` those of them that `tests.landing` selects, and ``all`` every test.
Further arguments go to pytest, such as a path or ``-x``. ``--package storage`` names the tests of
``mosaik/storage``.

Tests spend half of their time waiting for processes, disks and timers, so three worker processes share them
even on two cores. Two more workers run the slow `SIMULATIONS` at the lowest priority, on the CPU time that is
left.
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

from tests.landing import record_costs, recorded_costs

ROOT: Final = Path(__file__).resolve().parent.parent

#: The marker expression of each selection.
SELECTIONS: Final = {
    "fast": "not slow",
    "slow": "slow",
    # `.ci/run` runs the fast tests as an ordinary user, so this is their only run as root.
    "landing": "(slow or root) and not release_only",
    "all": "slow or not slow",
}

#: The tests of a package that are not in the directory of its name.
OTHER_TESTS: Final = {
    "admin": ("cli/log", "cli/recover"),
    "client": ("services/server",),
    "consensus": ("groups/scenarios", "simulation/core"),
    "groups": ("campaigns", "processes", "simulation/selftest"),
    "machines": ("cli/schema", "groups/upgrades", "processes/tasks", "campaigns/workloads/tasks"),
    "network": ("test_network.py",),
    "protocol": ("client", "services/server"),
    "replica": ("groups", "campaigns", "processes", "simulation/selftest"),
    "services": ("client", "monitoring"),
    "state_machine": ("groups/upgrades",),
    "storage": ("campaigns/workloads/test_kills.py", "testing/storage"),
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
    """The number of tests by outcome, the cost of each test, and the reason of each failure."""

    outcomes: Counter[str] = field(default_factory=Counter[str])
    costs: dict[str, float] = field(default_factory=dict[str, float])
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
                if "skipped" not in tags:
                    self.costs[test] = float(cost)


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
    with ExitStack() as stack:
        chosen = arguments
        if selection != "fast" and not arguments:
            chosen = [f"--ignore={path}" for path in SIMULATIONS]
            simulations = [*WORKERS, "2", *SIMULATIONS]
            stack.enter_context(running_pytest(totals, markers, simulations, background=True))
        stack.enter_context(running_pytest(totals, markers, [*WORKERS, "3", *chosen]))
    return totals


def paths_of(package: str) -> list[str]:
    """Return the paths of the tests of a package of the library. An unknown package has none."""
    paths = [f"tests/{name}" for name in (package, *OTHER_TESTS.get(package, ()))]
    return [path for path in paths if (ROOT / path).exists()]


def print_costliest(costs: Mapping[str, float]) -> None:
    """Print the files whose tests cost most."""
    seconds = defaultdict[str, float](float)
    for test, cost in costs.items():
        seconds[test.partition("::")[0]] += cost
    print("\nThe costliest files, in seconds of one core:")
    for path in sorted(seconds, key=seconds.__getitem__, reverse=True)[:COSTLIEST]:
        print(f"{seconds[path]:6.0f} s  {path}")


def main() -> int:
    """Run the selection named on the command line. Return 1 if a test failed or none ran."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--package", help="run only the tests of this package, such as storage")
    parser.add_argument("selection", choices=SELECTIONS)
    parser.add_argument("pytest_arguments", nargs=argparse.REMAINDER)
    given = parser.parse_args()
    paths = paths_of(given.package) if given.package else []
    if given.package and not paths:
        parser.error(
            f"mosaik has no package {given.package!r} with tests; name one such as storage"
        )
    # A shell starts background jobs with SIGINT ignored. Children inherit that, and some tests send SIGINT.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    is_recording = bool(os.environ.get("MOSAIK_RECORD_COSTS"))
    if is_recording and given.selection != "slow":
        parser.error("only the costs of slow tests are recorded; run make test-slow")
    started = time.monotonic()
    # Hundreds of child processes would each compile every module.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    totals = run_selection(given.selection, [*paths, *given.pytest_arguments])
    counts = totals.outcomes
    print_costliest(totals.costs)
    if is_recording:
        record_costs(recorded_costs() | totals.costs)
    for failure in totals.failures:  # Again, because they are far up in a long output.
        print(f"\nFAILED {failure}")
    print(f"\nThe tests took {time.monotonic() - started:.0f} s.")
    print(f"{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped")
    return 1 if counts["failed"] or not counts.total() else 0


if __name__ == "__main__":
    sys.exit(main())
