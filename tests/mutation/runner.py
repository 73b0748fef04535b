"""Run the checks against each mutation.

Pytest imports and collects once. A forked child then runs all checks on the correct code, and
records the lines that each check reaches and its CPU time. Each mutation gets a child of its own,
which changes the code in memory and runs the checks that reach the changed lines. It starts with
the cheapest, and stops at the first failure. A mutation can loop for ever, so that child has limits
on its CPU time and its memory. Reaching one counts as a failure.
"""

import gc
import multiprocessing
import resource
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import chdir
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from types import FunctionType
from typing import Final

import coverage
import pytest
from _pytest.runner import runtestprotocol

from tests.mutation.mutations import Mutation

#: A check may take this many times its recorded CPU time, and one second more.
SLOWDOWN: Final = 3
MAX_MEMORY: Final = 2 << 30
#: A check that runs code of this file plants a bug, and may fail for any change of the source text.
PLANTING: Final = Path("tests/planting.py")

#: It gets a mutation, and the check that has noticed it or None.
Report = Callable[[Mutation, str | None], None]


@dataclass(frozen=True)
class Check:
    """A test's position in the collection, its CPU time, and the lines that it reaches by file."""

    number: int
    seconds: float
    lines: dict[Path, set[int]]


def in_child[T](function: Callable[[], T]) -> T:
    """Return the result of a function in a forked process.

    Raises:
        TimeoutError: The process has used up its CPU time.
        ChildProcessError: It has ended without a result for another reason.
    """
    context = multiprocessing.get_context("fork")
    reader, writer = context.Pipe(duplex=False)

    def main() -> None:
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # The parent reports Ctrl-C.
        writer.send(function())

    child = context.Process(target=main, daemon=True)
    with reader:
        with writer:
            child.start()
        try:
            result: T = reader.recv()
        except EOFError:
            child.join()
            if child.exitcode == -signal.SIGVTALRM:
                raise TimeoutError from None
            raise ChildProcessError(f"a child has ended with status {child.exitcode}") from None
    child.join()
    return result


def passes(item: pytest.Item) -> bool:
    return not any(report.failed for report in runtestprotocol(item, log=False))


def record(items: Sequence[pytest.Item], paths: set[Path]) -> list[Check]:
    """Run the tests on the correct code. Return those that plant no bug, the cheapest first."""
    files = {path: str(path.resolve()) for path in {*paths, PLANTING}}
    tracer = coverage.Coverage(data_file=None, config_file=False, include=list(files.values()))
    seconds: list[float] = []
    with tracer.collect():
        for number, item in enumerate(items):
            tracer.switch_context(str(number))
            began = time.process_time()
            if not passes(item):
                sys.exit(f"{item.nodeid} fails without any mutation; fix it first")
            seconds.append(time.process_time() - began)
    checks = [
        Check(number, each, {it: set() for it in files}) for number, each in enumerate(seconds)
    ]
    for path, file in files.items():
        for line, contexts in tracer.get_data().contexts_by_lineno(file).items():
            for context in filter(None, contexts):
                checks[int(context)].lines[path].add(line)
    return sorted((it for it in checks if not it.lines[PLANTING]), key=lambda it: it.seconds)


@dataclass
class Plugin:
    """Replaces pytest's loop over the tests."""

    mutations: Sequence[Mutation]
    report: Report

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed:
            raise session.Interrupted("the checks could not be collected")
        gc.unfreeze()  # `get_objects` leaves out frozen objects.
        functions = [it for it in gc.get_objects() if type(it) is FunctionType]
        gc.freeze()  # Otherwise a collection in a child would copy all pages.
        checks = in_child(lambda: record(session.items, {it.path for it in self.mutations}))
        running = multiprocessing.RawValue("i")  # It outlives a child that reaches its limit.

        def first_failure(mutation: Mutation) -> str | None:
            mutation.apply(functions)
            resource.setrlimit(resource.RLIMIT_DATA, (MAX_MEMORY, MAX_MEMORY))
            for check in checks:
                if not check.lines[mutation.path].isdisjoint(mutation.lines):
                    running.value = check.number
                    signal.setitimer(signal.ITIMER_VIRTUAL, 1 + SLOWDOWN * check.seconds)
                    if not passes(session.items[check.number]):
                        return session.items[check.number].nodeid
            return None

        for mutation in self.mutations:
            try:
                failure = in_child(partial(first_failure, mutation))
            except TimeoutError:
                failure = f"{session.items[int(running.value)].nodeid}, which did not end"
            self.report(mutation, failure)
        return True


def run(mutations: Sequence[Mutation], checks: Sequence[str], report: Report) -> None:
    """Try each mutation in a copy of the current directory, which may be edited in the meantime.

    Args:
        mutations: Their code must not have been imported by this process yet.
        checks: The arguments with which pytest selects the tests.
        report: Gets each result.
    """
    with tempfile.TemporaryDirectory(prefix="mosaik-mutate-") as copy:
        shutil.copytree(".", copy, True, shutil.ignore_patterns(".*"), dirs_exist_ok=True)
        sys.path.insert(0, copy)
        with chdir(copy):
            options = ["-qq", "--tb=line", "--assert=plain", "--capture=sys", "--hypothesis-seed=0"]
            if status := pytest.main([*options, *checks], plugins=[Plugin(mutations, report)]):
                sys.exit(status)
