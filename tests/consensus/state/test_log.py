"""The in-memory log, compared with a plain list."""

from collections.abc import Sequence
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mosaik.consensus.state.log import Log
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.run import Entries, seal_runs

KEEP_ENTRIES, KEEP_BYTES = 8, 600


def prefix_within(entries: list[Entry[Any]], limit: int) -> list[Entry[Any]]:
    """Return the longest prefix within `limit` bytes, but at least one entry."""
    run: list[Entry[Any]] = []
    size = 0
    for entry in entries:
        size += len(entry.sealed)
        if run and size > limit:
            break
        run.append(entry)
    return run


class Model:
    """A log together with the list of all its entries, of which a prefix is durable."""

    def __init__(self) -> None:
        self.log = Log(LogId(), LogId(), [], [], keep_entries=KEEP_ENTRIES, keep_bytes=KEEP_BYTES)
        self.all: list[Entry[Any]] = []
        #: The first index of each run.
        self.starts: list[int] = []
        self.taken = 0
        self.busy = False

    def append(self, sizes: list[int]) -> None:
        payloads, last = [bytes(size) for size in sizes], self.log.last
        runs = seal_runs(EntryKind.COMMAND, last.index + 1, 1, 0, payloads, last.checksum)
        self.log.append(runs)
        self.all += Entries[Any](runs)
        self.starts += [run.first for run in runs]

    def check_prefix(self, taken: Sequence[Entry[Any]], first: int, limit: int) -> None:
        """Require the longest prefix within `limit`, or its whole runs if it has the end of one."""
        longest = prefix_within(self.all[first - 1 :], limit)
        ends = [start - first for start in (*self.starts, len(self.all) + 1)]
        count = max((end for end in ends if 0 < end <= len(longest)), default=len(longest))
        assert list(taken) == longest[:count]

    def truncate(self, count: int) -> None:
        at = max(1, len(self.all) + 1 - count)
        before = self.all[at - 2] if at > 1 else None
        previous = LogId(1, before.index, before.checksum) if before else LogId()
        self.log.truncate(at, previous)
        del self.all[at - 1 :]
        self.starts = [start for start in self.starts if start < at]
        self.taken = min(self.taken, at - 1)

    def take(self, limit: int) -> None:
        if self.busy:
            return
        entries = self.log.take_pending(limit).entries
        self.check_prefix(entries, self.taken + 1, limit)
        self.taken += len(entries)
        self.busy = True

    def settle(self) -> None:
        if self.busy:
            self.log.mark_stable()
            self.busy = False
            assert self.log.stable == self.taken

    def check(self) -> None:
        log = self.log
        cached = [entry for entry in self.all if log.entry(entry.index) is not None]
        assert cached == self.all[len(self.all) - len(cached) :], (
            "the cache must be a suffix without gaps"
        )
        assert all(entry.index <= log.stable for entry in self.all[: -len(cached) or None])
        assert log.last_index == len(self.all)
        for entry in self.all:
            first, is_cached = entry.index, entry in cached
            for last in (first, min(first + 4, len(self.all))):
                assert log.entries(first, last) == (
                    self.all[first - 1 : last] if is_cached else None
                )
            for limit in (1, 150, 10_000):
                runs = log.runs_from(first, limit)
                assert (runs is not None) == is_cached
                if runs is not None:
                    self.check_prefix(Entries[Any](runs), first, limit)
        if cached and log.stable + 1 >= self.starts[-1] > cached[0].index:
            assert len(cached) <= KEEP_ENTRIES
            assert sum(len(entry.sealed) for entry in cached) <= KEEP_BYTES


ACTIONS = st.one_of(
    st.tuples(st.just("append"), st.lists(st.integers(0, 200), min_size=1, max_size=6)),
    st.tuples(st.just("truncate"), st.integers(1, 12)),
    st.tuples(st.just("take"), st.integers(1, 400)),
    st.tuples(st.just("settle"), st.none()),
)


@pytest.mark.slow
@settings(deadline=None)
@given(st.lists(ACTIONS, max_size=40))
def test_log_caches_bounded_suffix_of_entries(actions: list[tuple[str, Any]]) -> None:
    model = Model()
    for name, argument in actions:
        if name == "settle":
            model.settle()
        else:
            getattr(model, name)(argument)
        model.check()


def test_log_evicts_large_tail_incrementally() -> None:
    model = Model()
    model.append([0] * 10_000)
    model.take(10**9)
    model.settle()
    cached = [entry for entry in model.all if model.log.entry(entry.index) is not None]
    assert 1 < len(cached) < 10_000
    for _ in range(3):
        model.append([0])
    assert model.log.entry(9_000) is None


def test_log_returns_exact_ranges_that_begin_or_end_inside_a_run() -> None:
    model = Model()
    model.append([10, 50, 200, 0, 30, 70])
    model.append([100, 100])
    model.check()
    model.truncate(4)
    model.check()


def test_log_time_is_that_of_the_last_entry_that_a_truncation_leaves() -> None:
    log = Model().log
    log.append(seal_runs(EntryKind.COMMAND, 1, 1, 1000, [b"a"], 0))
    kept = log.last
    log.append(seal_runs(EntryKind.COMMAND, 2, 1, 9000, [b"b"], kept.checksum))
    log.truncate(2, kept)
    assert log.last_time_ms == 1000


def test_entries_truncated_during_their_write_do_not_become_stable() -> None:
    model = Model()
    model.append([0, 0, 0])
    model.take(10_000)
    model.truncate(2)
    model.settle()
    model.take(10_000)  # This write has only the truncation.
    model.settle()
    assert model.log.stable == 1


def test_reset_replaces_the_pending_truncation_and_the_write_in_flight() -> None:
    model = Model()
    model.append([0, 0, 0])
    model.take(10_000)
    model.truncate(1)
    log = model.log
    log.reset()
    log.mark_stable()
    assert log.stable == 0
    batch = log.take_pending(10_000)
    assert (batch.reset_to, batch.truncate_from) == (LogId(), None)
