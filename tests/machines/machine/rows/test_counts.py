"""Counts and offsets of rows equal those of a sorted list, in memory and on disk."""

import sys
from concurrent.futures import ThreadPoolExecutor
from random import Random
from unittest.mock import Mock

import pytest

from mosaik.machines.machine.rows import collection, paged
from mosaik.machines.machine.rows.listing import adopt_pages, list_pages
from mosaik.machines.machine.rows.pool import PagePool
from mosaik.machines.machine.rows.store import DEFINE, PUT, SORTED, Rows
from mosaik.primitives.page_file import PageFile

KEYS = 600


@pytest.fixture(autouse=True)
def tiny_leaves(monkeypatch):
    monkeypatch.setattr(collection, "_LEAF_ROWS", 8)
    monkeypatch.setattr(collection, "_STRIDE", 4)
    monkeypatch.setattr(paged, "_PAGE_BYTES", 200)


@pytest.fixture
def pool(tmp_path):
    return PagePool(PageFile(tmp_path / "pages", None), 20_000)


def filled(pool, model):
    rows = Rows(pool)
    rows.apply([(DEFINE, "s", SORTED, None), *((PUT, "s", it, it, b"old") for it in model)])
    return rows


def restarted(rows):
    """Return the rows from a checkpoint if they are on disk, or else from a snapshot."""
    if rows.pool is None:
        rows.restore(rows.snapshot())
        return rows
    checkpoint = [*list_pages(rows.fork(), rows.pool, [])]
    pool = PagePool(PageFile(rows.pool.file.path, None), rows.pool.limit)
    adopt_pages(resumed := Rows(pool), pool, iter(checkpoint), [])
    return resumed


def change(random, rows, model):
    """Thin out or fill a stretch of keys, so that leaves are split, joined and removed."""
    first, share = random.randrange(KEYS), random.choice([0, 0.1, 0.9, 1])
    for key in random.sample(range(first, first + 60), 55):
        if random.random() < share:
            rows.put(key, key, bytes(random.choice([1, 5, 60])))
            model.add(key)
        else:
            rows.delete(key)
            model.discard(key)


def compare(random, rows, model):
    for _ in range(6):
        low, high = random.randrange(-50, KEYS // 2), random.randrange(KEYS + 100)
        expected = sorted(it for it in model if low <= it < high)
        assert rows.count_between(low, high) == len(expected)
        part = rows.fork(low, high)
        assert [it for sort_keys, _, _ in part.scan(low, high) for it in sort_keys] == expected
        for reverse in False, True:
            by_offset = dict(enumerate(sorted(expected, reverse=reverse)))
            ends = 0, max(len(expected) - 1, 0), len(expected), 10**30
            for offset in *ends, random.randrange(len(expected) + 9):
                assert rows.sort_key_at(low, high, offset, reverse, bool) == by_offset.get(offset)


@pytest.mark.slow
@pytest.mark.parametrize("is_on_disk", [False, True])
def test_counts_and_offsets_survive_writes_forks_and_restarts(pool, is_on_disk):
    random, model = Random(1), set()
    rows = filled(pool if is_on_disk else None, model)
    for _ in range(8):
        forks = [(rows.collections["s"], model)]
        for _ in range(10):
            source, keys = random.choice(forks)
            forks.append((source.fork(), keys.copy()))
            copied = source.fork_keys(), keys.copy()
            for written in forks[0], random.choice(forks):
                change(random, *written)
                compare(random, *written)
            compare(random, *random.choice([copied, *forks]))
        rows = restarted(rows)


def test_count_on_disk_reads_only_the_ends_of_its_range(pool, monkeypatch):
    rows = filled(pool, range(3000)).collections["s"]
    monkeypatch.setattr(pool.file, "read", read := Mock(wraps=pool.file.read))
    assert rows.count_between(100, 2000) == 1900
    assert rows.sort_key_at(100, 2000, 1500, False, bool) == 1600
    assert 0 < read.call_count <= 3


def test_pages_of_a_checkpoint_are_counted_once_by_forks_that_run_out_of_time(pool, monkeypatch):
    resumed = restarted(filled(pool, range(3000)))
    rows, file = resumed.collections["s"], resumed.pool.file
    monkeypatch.setattr(file, "read", read := Mock(wraps=file.read))
    with pytest.raises(TimeoutError):
        rows.fork().count_between(0, 3000, Mock(side_effect=[*[None] * 50, TimeoutError]))
    assert read.call_count == 50 + 1  # The first page is among the 50, and the last one is not.
    assert rows.fork().count_between(0, 3000) == rows.count_between(0, 3000) == 3000
    assert read.call_count <= len(rows.pages) + 1


@pytest.mark.slow
@pytest.mark.parametrize("is_on_disk", [False, True])
def test_threads_read_their_forks_while_the_original_is_written(pool, is_on_disk):
    random, model = Random(2), set(range(KEYS))
    rows = restarted(filled(pool if is_on_disk else None, model)).collections["s"]
    interval, readers = sys.getswitchinterval(), []
    sys.setswitchinterval(1e-5)
    try:
        with ThreadPoolExecutor(3) as threads:
            for seed in range(30):
                readers.append(threads.submit(compare, Random(seed), rows.fork(), model.copy()))
                change(random, rows, model)
    finally:
        sys.setswitchinterval(interval)
    for reader in readers:
        reader.result()
    compare(random, rows, model)
