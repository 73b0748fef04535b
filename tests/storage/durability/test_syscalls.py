"""Tests of the system calls that a commit makes before it is acknowledged."""

from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.storage.durability.strace import Trace, needs_strace, traced
from tests.storage.stores import place_of, require

pytestmark = needs_strace

SIZE = 8
COMMITS = 4


@cache
def run(backend: str, query: str = "", bug: str = "") -> tuple[Path, Trace]:
    """Trace a child that creates a store in a new directory and commits to it. Return path and trace."""
    with TemporaryDirectory() as scratch:
        directory = Path(scratch).resolve() / "new" / "directory"
        arguments = ("append", backend, str(directory), str(COMMITS), str(SIZE), query)
        output, trace = traced(Path(scratch, "report"), *arguments, bug=bug)
    assert f"ack {COMMITS * SIZE}" in output
    return place_of(backend, directory), trace


def commits(trace: Trace) -> list[Trace]:
    """Return the calls of each commit, from its beginning to its acknowledgement."""
    ends = [number * SIZE for number in range(1, COMMITS + 1)]
    return [trace.between(f"begin {end}", f"ack {end}") for end in ends]


def assert_commits_are_synced(store: Path, trace: Trace) -> None:
    for part in commits(trace):
        assert any(call.writes_to(store) for call in part)
        # Exactly one sync, because a sync costs as much as the rest of the commit.
        assert len([call for call in part if call.is_sync]) == 1
        assert trace.unsynced(part, store) == []


@pytest.mark.slow_variants
def test_commit_is_synced_before_it_is_acknowledged(durable_backend: str) -> None:
    assert_commits_are_synced(*run(durable_backend))


@pytest.mark.slow
def test_planted_bug_that_never_syncs_is_caught() -> None:
    require("lmdb")
    store, trace = run("lmdb", bug="syncs nothing")
    with pytest.raises(AssertionError):
        assert_commits_are_synced(store, trace)


@pytest.mark.slow
def test_planted_bug_that_writes_after_sync_is_caught(durable_backend: str) -> None:
    """No engine can be made to do this, so the calls in the trace are reordered."""
    store, original = run(durable_backend)
    trace = Trace(original)
    begin, end = trace.position(f"begin {SIZE}"), trace.position(f"ack {SIZE}")
    part = trace[begin + 1 : end]
    trace[begin + 1 : end] = sorted(part, key=lambda call: not call.is_sync)
    with pytest.raises(AssertionError):
        assert_commits_are_synced(store, trace)


def assert_directories_are_synced(store: Path, trace: Trace) -> None:
    new = store.parents[1]
    before = Trace(trace[: trace.position(f"ack {SIZE}")])
    made = {call.made for call in before if call.made is not None}
    assert new in made
    assert any(path.suffix == ".watermark" for path in made)
    assert before.unsynced_names(new.parent) == set()


@pytest.mark.slow_variants
def test_new_store_syncs_directories_before_first_acknowledgement(durable_backend: str) -> None:
    assert_directories_are_synced(*run(durable_backend))


@pytest.mark.slow
def test_planted_bug_that_skips_directory_sync_is_caught() -> None:
    require("sqlite")
    store, trace = run("sqlite", bug="forgets directories")
    with pytest.raises(AssertionError):
        assert_directories_are_synced(store, trace)
