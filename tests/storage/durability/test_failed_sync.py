"""Tests with real engines that a process can reopen its store after a failed sync.

The conformance kit tests what another process finds in that situation.
"""

from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.storage.durability.strace import Trace, needs_strace, sync_of, traced
from tests.storage.stores import place_of
from tests.storage.support import entries

pytestmark = needs_strace

SIZE = 8
#: The number of the commit that fails, and the last index before and after it.
FAILS = 3
BEFORE, AFTER = (FAILS - 1) * SIZE, FAILS * SIZE


@cache
def syncs_before(backend: str, line: str) -> int:
    """Return the number of syncs that the committing thread makes before it prints ``line``."""
    with TemporaryDirectory() as scratch:
        command = ("append", backend, f"{scratch}/store", str(FAILS), str(SIZE))
        _, trace = traced(Path(scratch, "report"), *command)
    thread = next(call.thread for call in trace if call.says("ready 0"))
    calls = trace[: trace.position(line)]
    return len([call for call in calls if call.name == sync_of(backend) and call.thread == thread])


def run_with_failed_sync(
    backend: str, scratch: Path, *, tell: str, bug: str = ""
) -> tuple[list[str], Trace]:
    """Run a child whose third commit fails to sync, and which then reads ``tell`` as its input."""
    number = syncs_before(backend, f"begin {AFTER}") + 1
    command = ("append", backend, str(scratch / "store"), str(FAILS), str(SIZE))
    output, trace = traced(
        scratch / "report",
        *command,
        bug=bug,
        tell=tell,
        inject=f"{sync_of(backend)}:error=EIO:when={number}",
    )
    assert f"ack {BEFORE}" in output
    return output, trace


def assert_reopens_after_failed_sync(backend: str, scratch: Path, bug: str = "") -> None:
    """Assert that the reopened store has either all of the batch or none of it, durably."""
    output, trace = run_with_failed_sync(backend, scratch, tell="reopen\nagain\n", bug=bug)
    assert "poisoned" in output
    shown = next((line for line in output if line.startswith("reopened")), "none")
    assert shown in {f"reopened {BEFORE}", f"reopened {AFTER}"}
    end = int(shown.split()[1]) + SIZE
    assert output[-2:] == [f"ack {end}", "closed"]
    part, store = trace.between("poisoned", shown), place_of(backend, scratch / "store")
    assert trace.unsynced(part, store) == []
    if shown == f"reopened {AFTER}":
        batch = sum(len(entry.sealed) for entry in entries(AFTER)[BEFORE:])
        assert part.content_written(store) >= batch
    output, _ = traced(scratch / "report", "show", backend, str(scratch / "store"))
    assert output == ["opening", f"opened {end}", "same"]


@pytest.mark.slow
def test_store_reopens_in_same_process_after_failed_sync(
    durable_backend: str, tmp_path: Path
) -> None:
    assert_reopens_after_failed_sync(durable_backend, tmp_path)


@pytest.mark.slow
def test_planted_bug_that_keeps_a_statement_is_caught(tmp_path: Path) -> None:
    """SQLite keeps even a closed connection locked while one of its statements is referenced."""
    with pytest.raises(AssertionError):
        assert_reopens_after_failed_sync("sqlite", tmp_path, "keeps a statement")
