"""The log in memory, against a plain list: what it cuts off, keeps and hands out."""

from __future__ import annotations

from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from mosaik.consensus.state.log import Log
from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.hard_state import LogId

KEEP_ENTRIES, KEEP_BYTES = 8, 600


def run_of(entries: list[Entry[Any]], limit: int) -> list[Entry[Any]]:
    """At most so many bytes, and at least one entry."""
    run: list[Entry[Any]] = []
    size = 0
    for entry in entries:
        size += len(entry.sealed)
        if run and size > limit:
            break
        run.append(entry)
    return run


class Model:
    """A log beside the list of all that is in it, some of which is durable."""

    def __init__(self) -> None:
        self.log = Log(LogId(), LogId(), [], [], keep_entries=KEEP_ENTRIES, keep_bytes=KEEP_BYTES)
        self.all: list[Entry[Any]] = []
        self.taken = 0
        self.busy = False

    def append(self, sizes: list[int]) -> None:
        made: list[Entry[Any]] = []
        for size in sizes:
            last = self.log.last if not made else made[-1]
            index = len(self.all) + len(made) + 1
            made.append(seal(EntryKind.COMMAND, index, 1, 0, bytes(size), last.checksum))
        self.log.append(made)
        self.all += made

    def truncate(self, count: int) -> None:
        at = max(1, len(self.all) + 1 - count)
        before = self.all[at - 2] if at > 1 else None
        anchor = LogId(1, before.index, before.checksum) if before else LogId()
        self.log.truncate(at, anchor)
        del self.all[at - 1 :]
        self.taken = min(self.taken, at - 1)

    def take(self, limit: int) -> None:
        if self.busy:
            return
        _, _, entries = self.log.take_pending(limit)
        assert entries == run_of(self.all[self.taken :], limit)
        self.taken += len(entries)
        self.busy = True

    def settle(self) -> None:
        if self.busy:
            self.log.mark_stable()
            self.busy = False
            assert self.log.stable == self.taken

    def check(self) -> None:
        log = self.log
        held = [entry for entry in self.all if log.entry(entry.index) is not None]
        assert held == self.all[len(self.all) - len(held) :], "a tail, without holes"
        assert all(entry.index <= log.stable for entry in self.all[: -len(held) or None])
        assert log.last_index == len(self.all)
        for first in range(1, len(self.all) + 2):
            for limit in (1, 150, 10_000):
                run = log.entries_from(first, limit)
                assert run is None or run == run_of(self.all[first - 1 :], limit)
                assert (run is not None) == bool(held and first >= held[0].index)
        size = sum(len(entry.sealed) for entry in held)
        unwritten = [entry for entry in held if entry.index > log.stable]
        if len(unwritten) <= 1:
            assert len(held) <= KEEP_ENTRIES or len(held) == 1
            assert size <= KEEP_BYTES or len(held) == 1


MOVES = st.one_of(
    st.tuples(st.just("append"), st.lists(st.integers(0, 200), min_size=1, max_size=6)),
    st.tuples(st.just("truncate"), st.integers(1, 12)),
    st.tuples(st.just("take"), st.integers(1, 400)),
    st.tuples(st.just("settle"), st.none()),
)


@settings(deadline=None)
@given(st.lists(MOVES, max_size=40))
def test_it_is_a_bounded_tail_of_a_list(moves: list[tuple[str, Any]]) -> None:
    model = Model()
    for name, argument in moves:
        if name == "settle":
            model.settle()
        else:
            getattr(model, name)(argument)
        model.check()


def test_a_large_tail_is_forgotten_in_steps() -> None:
    model = Model()
    model.append([0] * 10_000)
    model.take(10**9)
    model.settle()
    held = [entry for entry in model.all if model.log.entry(entry.index) is not None]
    assert 1 < len(held) < 10_000
    for _ in range(3):
        model.append([0])
    assert model.log.entry(9_000) is None
