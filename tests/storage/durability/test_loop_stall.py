"""Tests that a slow sync blocks only the writer thread, and not the event loop."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.storage.durability.strace import needs_strace, sync_of, traced
from tests.storage.stores import require

pytestmark = needs_strace

COMMITS = 3
#: The duration of each sync, and the longest acceptable stall of the event loop, in milliseconds.
DELAY = 200
STALL = 10


def stall(backend: str, directory: Path, where: str = "thread", bug: str = "") -> float:
    """Return the longest stall of an event loop during slow syncs, in milliseconds."""
    directory.mkdir()
    arguments = ("stall", backend, str(directory), where, str(COMMITS))
    inject = f"{sync_of(backend)}:delay_enter={DELAY * 1000}"
    output, _ = traced(directory / "report", *arguments, bug=bug, inject=inject)
    _, stalled, _, took, _ = output[0].split()
    assert float(took) >= COMMITS * DELAY, "the syncs were not slow, so this shows nothing"
    return float(stalled)


@pytest.mark.slow
@pytest.mark.alone
def test_slow_sync_does_not_stall_event_loop(durable_backend: str, tmp_path: Path) -> None:
    # A busy machine causes occasional stalls, but a sync that holds the GIL causes one in every
    # run.
    longest = [stall(durable_backend, tmp_path / "0")]
    while longest[-1] > STALL and len(longest) < 5:
        longest.append(stall(durable_backend, tmp_path / str(len(longest))))
    print(f"{durable_backend}: longest stall of the loop {min(longest):.1f} ms")
    assert min(longest) <= STALL, longest


@pytest.mark.slow
def test_planted_bug_that_commits_on_event_loop_is_caught(tmp_path: Path) -> None:
    require("lmdb")
    assert stall("lmdb", tmp_path / "0", "inline") >= DELAY


@pytest.mark.slow
def test_planted_bug_that_holds_gil_during_sync_is_caught(tmp_path: Path) -> None:
    require("rocksdb")
    assert stall("rocksdb", tmp_path / "0", bug="syncs within the write") >= DELAY
