"""Decide which tests are too slow for ``make test``, which clock they use, and how their time is limited.

The fixtures at the end are shared by the tests of several packages.
"""

import gc
import os
import re
import signal
import sys
from collections.abc import AsyncIterator, Generator
from contextlib import nullcontext
from pathlib import Path
from typing import Final, Protocol, cast

import pytest
import pytest_asyncio
from pytest_asyncio import is_async_test

from mosaik._system.limits import raise_open_files_limit
from mosaik._system.prctl import IS_LINUX
from mosaik.errors import ConfigError
from mosaik.machines.machine.evaluation import budget
from mosaik.replica.bonds import bootstrap_guard
from mosaik.testing.storage.errors import NotVerifiable
from mosaik.testing.storage.registry import Rule
from tests.landing import ROOT
from tests.run import SIMULATIONS
from tests.support.members import Members
from tests.virtual_time import CAN_SEE_THREADS, virtual_time

# These modules assert on behalf of tests, so their failures should show the values too.
pytest.register_assert_rewrite(
    "tests.cli.node.host.guide",
    "tests.cli.project",
    "tests.consensus.state.clocks",
    "tests.groups.upgrades.rollout",
    "tests.machines.key_value.calls",
    "tests.machines.machine.tasks.leader_log",
    "tests.processes.support.operating",
    "tests.replica.log.rollbacks",
    "tests.replica.log.sites",
    "tests.replica.troubles",
    "tests.storage.framework.forking",
    "tests.storage.framework.stored_log",
)

#: Conformance rules that enumerate crash states, failing calls or corrupt bytes. Each takes seconds per
#: backend. The other rules of each family stay in ``make test``.
SLOW_RULES: Final = frozenset(
    {"BATCH-05", "LOG-05", "MODEL-01", "MODEL-02", "NODE-01"}
    | {
        "KILL-01",
        "KILL-03",
        "KILL-05",
        "KILL-06",
        "POWER-04",
        "POWER-05",
        "POWER-06",
        "POWER-07",
        "CREATE-01",
    }
    | {"ERR-01", "ERR-02", "ERR-03", "ERR-04", "ERR-06", "ERR-09", "ERR-10", "ERR-11", "ERR-12"}
    | {"ERR-13", "ERR-14"}
    | {"CORR-01", "CORR-02", "CORR-05", "CORR-06"}
    | {"SPACE-01", "SPACE-02", "SPACE-04"}
)

# A loaded machine must not make one test change the interpreter for the next, or log about it.
os.environ["MOSAIK_KEEP_SWITCH_INTERVAL"] = "1"
# The temporary directory may be on tmpfs, or in a container.
os.environ["MOSAIK_ASSUME_DISK"] = "1"


@pytest.hookimpl(tryfirst=True)  # before pytest applies -m
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark campaigns, slow conformance rules, and all but the first variant of a ``slow_variants`` test."""
    seen: set[str] = set()
    for item in items:
        function = item.nodeid.partition("[")[0]
        rule = item.callspec.params.get("rule") if hasattr(item, "callspec") else None
        if item.get_closest_marker("campaign") or (
            isinstance(rule, Rule) and rule.id in SLOW_RULES
        ):
            item.add_marker(pytest.mark.slow)
        elif item.get_closest_marker("slow_variants"):
            if function in seen:
                item.add_marker(pytest.mark.slow)
            seen.add(function)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Hide the collected tests from the garbage collector, which would scan them again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


#: Tests that depend on other processes, on other event loops or on the kernel's timers.
REAL_TIME: Final = (
    "tests/blocking/",
    "tests/campaigns/",
    "tests/cli/",
    "tests/deploy/",
    "tests/discovery/test_mdns.py",
    "tests/docs/",
    "tests/etcd/",
    "tests/monitoring/",
    "tests/processes/",
    "tests/storage/backends/sql/",
    "tests/storage/snapshots/test_s3.py",
    "tests/testing/processes/",
    "tests/transport/",
)


@pytest.fixture(autouse=True)
def choose_clock(request: pytest.FixtureRequest) -> Generator[None]:
    """Run an asynchronous test in virtual time, unless it needs the real clock."""
    test = cast("pytest.Function", request.node)  # pyright: ignore[reportUnknownMemberType]
    is_virtual = (
        is_async_test(test)
        and CAN_SEE_THREADS
        and not test.nodeid.startswith(REAL_TIME)
        and not test.get_closest_marker("real_time")
    )
    with virtual_time() if is_virtual else nullcontext(), pytest.MonkeyPatch.context() as patch:
        if is_virtual and not test.get_closest_marker("time_limit"):
            # A command's time limit follows the short election timeout, but counts real CPU time. A virtual
            # machine may count a stall of its host as that.
            patch.setattr(budget, "_MIN_SECONDS", 2.0)
        yield


@pytest.fixture(autouse=True, scope="session")
def tolerate_full_computer() -> Generator[None]:
    """Keep a computer that has a few gigabytes left from giving every node in this process a problem."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("mosaik.services.status.resources.MAX_MARGIN", 128 << 20)
        yield


def is_simulation(item: pytest.Item) -> bool:
    return any(item.path == ROOT / path for path in SIMULATIONS)


#: The CPU time at which a test began, with that of child processes.
BEGAN: Final = pytest.StashKey[float]()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None]:
    item.stash[BEGAN] = sum(os.times()[:4])
    return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None]:
    """Add the test's CPU time to its report."""
    yield
    item.user_properties.append(
        ("cost", f"{sum(os.times()[:4]) - item.stash[BEGAN]:.2f} {item.nodeid}")
    )


class TimeoutSettings(Protocol):
    """The settings that pytest-timeout passes to its hooks."""

    timeout: float


@pytest.hookimpl(tryfirst=True)
def pytest_timeout_set_timer(item: pytest.Item, settings: TimeoutSettings) -> bool | None:
    """Limit the CPU time of a simulation, because it may wait long for a CPU."""
    if sys.platform == "win32" or not is_simulation(item):
        return None

    def fail(*_: object) -> None:
        pytest.fail(f"Timeout: more than {settings.timeout:g} s of CPU time")

    signal.signal(signal.SIGPROF, fail)
    # The signal repeats, because a simulated task may absorb the exception.
    signal.setitimer(signal.ITIMER_PROF, settings.timeout, settings.timeout)
    return True


@pytest.hookimpl(tryfirst=True)
def pytest_timeout_cancel_timer() -> None:
    if sys.platform != "win32":
        signal.setitimer(signal.ITIMER_PROF, 0)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Generator[None]:
    """On another system, skip a test that ends with the library's word that it needs Linux."""
    try:
        return (yield)
    except (ConfigError, NotVerifiable, AssertionError) as error:
        reason = re.search(r"(the kit|a [\w ]+) needs Linux[^\n;\"]*", str(error))
        if reason is None or IS_LINUX:
            raise
        pytest.skip(reason[0])


#: Skip reasons that the conformance kit gives when it cannot trace system calls.
NO_STRACE: Final = ("strace is not installed", "cannot be traced")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Turn a skip for lack of strace into a failure if ``MOSAIK_REQUIRE`` lists ``strace``."""
    report = yield
    if report.skipped and "strace" in os.environ.get("MOSAIK_REQUIRE", "").split(","):
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else ""
        if any(text in reason for text in NO_STRACE):
            report.outcome = "failed"
            report.longrepr = f"strace is required: {reason}"
    return report


def pytest_sessionstart() -> None:
    if not IS_LINUX:
        raise_open_files_limit()  # Some tests open more connections than a Mac allows by default.


@pytest.fixture
def plain_fsync(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the library sync with `os.fsync` on macOS too, for a test that replaces that function."""
    monkeypatch.setattr("mosaik._system.syncs._FULL_SYNC", None)


@pytest.fixture
def short_claim_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a node bootstrap soon although unreachable peers list its group."""
    monkeypatch.setattr(bootstrap_guard, "CLAIM_TIMEOUT", 0.1)


@pytest.fixture
def rare_resends(monkeypatch):
    """Let a client send a command that a member does not serve only at 0, 0.8 and 1.6 s.

    With ``timeout=2``, the call then raises `Offline`. A timeout that ends during an attempt, as any may at
    the usual pace, rightly raises `OutcomeUnknown`.
    """
    monkeypatch.setattr("mosaik.client.dispatch.queues._RETRY_DELAY", 0.8)


@pytest_asyncio.fixture
async def members(tmp_path: Path) -> AsyncIterator[Members]:
    """The harness for groups in this process."""
    async with Members(tmp_path) as members:
        yield members
