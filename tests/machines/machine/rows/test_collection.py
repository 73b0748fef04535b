"""The garbage collector does not visit rows, and they are freed without it."""

import gc
import sys

from mosaik.machines.machine.rows.store import DEFINE, INDEXED, PUT, Rows

COUNT = 2000


def rows_with(value: bytes) -> Rows:
    rows = Rows()
    rows.apply([(DEFINE, "a", INDEXED, None)])
    rows.apply((PUT, "a", n, f"key {n}", value) for n in range(COUNT))
    return rows


def tracked_containers(rows: Rows) -> int:
    collection = rows.collections["a"]
    columns = [column for leaf in collection.scan() for column in leaf]
    assert sum(map(len, columns)) == 3 * COUNT
    return sum(map(gc.is_tracked, [*columns, *collection._shards.values()]))


def test_rows_are_untracked_after_a_fill_a_write_to_a_fork_and_a_restore() -> None:
    filled, restored = rows_with(b"old"), Rows()
    fork = filled.fork()
    fork.apply((PUT, "a", n, f"other {n}", b"new") for n in range(COUNT))
    restored.restore(filled.snapshot())
    assert [tracked_containers(each) for each in (filled, fork, restored)] == [0, 0, 0]


def test_dropped_rows_release_their_values() -> None:
    value = bytes(100)
    before = sys.getrefcount(value)
    rows = rows_with(value)
    assert sys.getrefcount(value) == before + COUNT
    del rows
    assert sys.getrefcount(value) == before
