"""Tests that a slow sync blocks only the writer thread, and not the event loop."""

from pathlib import Path

import pytest

from tests.storage.durability.strace import needs_strace, sync_of, traced
from tests.storage.stores import require

pytestmark = needs_strace

COMMITS = 3
#: The seconds of each sync.
DELAY = 0.2
RUNS = 5


def awaited_syncs(backend: str, directory: Path, where: str = "thread", bug: str = "") -> int:
    """Return how often an event loop was blocked for most of a slow sync."""
    directory.mkdir()
    arguments = ("stall", backend, str(directory), where, str(COMMITS))
    inject = f"{sync_of(backend)}:delay_enter={DELAY * 1000:.0f}ms"
    output, _ = traced(directory / "report", *arguments, bug=bug, inject=inject)
    took, *blocks = map(float, output[0].split())
    assert took >= COMMITS * DELAY, "the syncs were not slow, so this shows nothing"
    return sum(seconds > DELAY / 2 for seconds in blocks)


@pytest.mark.slow
def test_slow_sync_does_not_stall_event_loop(durable_backend: str, tmp_path: Path) -> None:
    # A hypervisor can pause the whole machine occasionally, but a sync that holds the GIL blocks the
    # loop in every run.
    assert 0 in (awaited_syncs(durable_backend, tmp_path / str(run)) for run in range(RUNS))


@pytest.mark.slow
def test_planted_bug_that_commits_on_event_loop_is_caught(tmp_path: Path) -> None:
    require("lmdb")
    assert awaited_syncs("lmdb", tmp_path / "0", "inline") > 0


@pytest.mark.slow
def test_planted_bug_that_holds_gil_during_sync_is_caught(tmp_path: Path) -> None:
    require("rocksdb")
    assert awaited_syncs("rocksdb", tmp_path / "0", bug="syncs within the write") > 0
