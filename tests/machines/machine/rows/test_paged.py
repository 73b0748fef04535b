"""Rows in pages equal rows in memory, within a budget, through forks, checkpoints and faults of the disk."""

import errno
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest

from mosaik.machines.machine.rows import paged
from mosaik.machines.machine.rows.listing import adopt_pages, list_pages
from mosaik.machines.machine.rows.pool import PagePool
from mosaik.machines.machine.rows.store import COPY_KEYS, DEFINE, DELETE, INDEXED, PUT, SORTED, Rows
from mosaik.primitives import page_file
from mosaik.primitives.encryption import EncryptionKey
from mosaik.primitives.page_file import PageFile, UnreadablePage
from tests.planting import detection_test, returns, skips

LIMIT = 20_000


@pytest.fixture(autouse=True)
def tiny_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(paged, "_PAGE_BYTES", 200)
    monkeypatch.setattr(page_file, "_BLOCK", 64)


@pytest.fixture
def pool(tmp_path: Path) -> PagePool:
    return PagePool(PageFile(tmp_path / "pages", None), LIMIT)


def change(random: Random, *all_rows: Rows, count: int = 40) -> None:
    for _ in range(count):
        name, sort_key = random.choice("si"), random.randrange(-200, 200)
        put = (
            PUT,
            name,
            sort_key,
            str(sort_key),
            random.randbytes(random.choice([1, 5, 20, 20, 900])),
        )
        chosen = random.choice([put, put, (DELETE, name, sort_key)])
        for rows in all_rows:
            rows.apply([chosen])


def filled(pool: PagePool) -> tuple[Rows, Rows]:
    both = Rows(), Rows(pool)
    for rows in both:
        rows.apply([(DEFINE, "s", SORTED, None), (DEFINE, "i", INDEXED, None)])
    change(Random(0), *both, count=800)
    return both


def contents(rows: Rows) -> Any:
    sizes = [*map(rows.size_of, sorted(rows.heads))]
    sort_keys = [rows.collections["i"].find(str(each)) for each in range(-200, 200)]
    return [*rows.snapshot()], sizes, sort_keys


@pytest.mark.slow
def test_forks_and_checkpoints_equal_rows_in_memory(pool: PagePool) -> None:
    random, (model, rows) = Random(1), filled(pool)
    for _ in range(8):
        for each in model, rows:
            each.apply([(COPY_KEYS, "@keys", "i")])
        forks = [(model, rows)]
        for _ in range(6):
            one, other = random.choice(forks)
            forks.append((one.fork(), other.fork()))
            change(random, *random.choice(forks), count=100)
            assert pool.used <= LIMIT
        assert all(contents(one) == contents(other) for one, other in forks)
        forks.clear()
        pins: list[object] = []
        checkpoint = [*list_pages(rows.fork(), pool, pins)]
        change(random, rows, count=200)  # A crash loses these.
        pool = PagePool(PageFile(pool.file.path, None), LIMIT)
        adopt_pages(rows := Rows(pool), pool, iter(checkpoint), [])
        assert contents(rows) == contents(model)


def test_written_page_is_not_changed_in_place(pool: PagePool) -> None:
    model, rows = filled(pool)
    # If CI is set, pytest explains a failed `==` with a full diff, which would take minutes here.
    are_equal = contents(rows) == contents(model)
    assert are_equal


def test_lost_write_is_unreadable(pool: PagePool) -> None:
    for key in None, EncryptionKey.generate():
        file = PageFile(pool.file.path, key)
        file.free(file.write(b"old"))
        before = file.path.read_bytes()
        extent = file.write(b"new")
        assert file.read(extent) == b"new"
        for content in before, b"":
            file.path.write_bytes(content)
            with pytest.raises(UnreadablePage, match="fails its checksum"):
                file.read(extent)


test_planted_bug_is_detected = detection_test(
    {
        "pages have no checksum": (test_lost_write_is_unreadable, returns(PageFile._checksum, b"")),
        "a restart takes used blocks for free": (
            test_forks_and_checkpoints_equal_rows_in_memory,
            skips(PageFile.keep_only),
        ),
    },
    UnreadablePage,
)


def test_copy_of_keys_and_search_for_changes_read_only_changed_pages(
    pool: PagePool, monkeypatch: pytest.MonkeyPatch
) -> None:
    collection = filled(pool)[1].collections["i"]
    collection.put(7, "7", 0)
    fork = collection.fork()
    collection.put(7, "7", False)
    for sort_key in range(-200, 200):
        collection.get(sort_key)
    monkeypatch.setattr(pool.file, "read", read := Mock(wraps=pool.file.read))
    keys = collection.fork_keys()
    assert [*collection.changed_since(fork)] == [(7, "7", False)]
    assert read.call_count == 2
    assert keys.get(7) == ("7", None)


@pytest.mark.slow
def test_full_disk_keeps_pages_in_memory_until_there_is_room(pool: PagePool) -> None:
    random, (model, rows) = Random(1), filled(pool)
    with pytest.MonkeyPatch.context() as patch:
        full = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        patch.setattr(page_file, "write_at", Mock(side_effect=full))
        change(random, model, rows, count=300)
        assert contents(rows) == contents(model)
        assert pool.used > LIMIT
        assert pool.file.write_error
    change(random, model, rows, count=5000)
    assert contents(rows) == contents(model)
    assert pool.used <= LIMIT
    assert not pool.file.write_error
    assert pool.file.size < 3 * sum(map(len, model.snapshot()))


@pytest.mark.slow
def test_threads_that_evict_the_pages_of_each_other_lose_no_write(pool: PagePool) -> None:
    model, rows = filled(pool)

    def work(seed: int, forks: tuple[Rows, Rows]) -> bool:
        random = Random(seed)
        for _ in range(20):
            change(random, *forks)
            assert [*list_pages(forks[1].fork(), pool, [])]
        return bool(contents(forks[0]) == contents(forks[1]))

    with ThreadPoolExecutor(3) as threads:
        assert all(threads.map(work, range(3), [(model.fork(), rows.fork()) for _ in range(3)]))


@pytest.mark.parametrize("step", [1, -1])
def test_rows_that_outlive_their_neighbours_share_leaves(pool: PagePool, step: int) -> None:
    sort_keys = range(3000)
    for rows, most in (Rows(), 2), (Rows(pool), 15):
        rows.apply([(DEFINE, "s", SORTED, None), *((PUT, "s", it, None, it) for it in sort_keys)])
        before = rows.fork()
        rows.apply((DELETE, "s", it) for it in sort_keys[::step] if it % 50)
        assert [it for it, _, _ in rows.collections["s"].after(None)] == [*sort_keys[::50]]
        assert len([*rows.collections["s"].scan()]) <= most
        assert [it for it, _, _ in before.collections["s"].after(None)] == [*sort_keys]
