"""The key table against a simple model, and its pages in snapshots, checkpoints and a failing file."""

import random
from collections import Counter
from collections.abc import Callable, Iterator
from errno import ENOSPC
from itertools import chain, count
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from mosaik.errors import CodecError
from mosaik.primitives.membership import KeyLimits
from mosaik.primitives.page_file import PageFile, UnreadablePage
from mosaik.primitives.session_header import NO_SCOPE
from mosaik.replica.sessions.keys import index, results, table
from mosaik.replica.sessions.keys.pages import PageStore
from mosaik.replica.sessions.keys.results import Results
from mosaik.replica.sessions.keys.shares import Limit, Shares
from mosaik.replica.sessions.keys.table import KeysAhead, KeyTable
from mosaik.state_machine.values.result_codec import NO_ERROR, NO_RESULT
from tests.planting import detection_test, returns, skips
from tests.replica.sessions.keys.support import chunks_of, replicated, restored


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table, "PAGE_KEYS", 4)
    monkeypatch.setattr(results, "RESULT_PAGE_BYTES", 300)
    monkeypatch.setattr(index, "BUCKETS", 8)


def hashes_of(key: int, command: int = 0) -> bytes:
    return key.to_bytes(16) + command.to_bytes(8)


def result_of(key: int) -> bytes:
    return b"\xc4" + random.Random(key).randbytes(100)


def store_in(path: Path) -> PageStore:
    store = PageStore(PageFile(path, None))
    store.threshold = 0
    return store


def filled(store: PageStore, keys: int = 50) -> KeyTable:
    """Return a table whose key ``n`` is from log time ``n``."""
    filling = KeyTable(KeyLimits(1000, 1000), store)
    for key in range(keys):
        filling.add(hashes_of(key), key, key + 1, result_of(key))
    return filling


def recalled(keys: KeyTable, key: int, time_ms: int = 0) -> bytes | None:
    use = keys.find(hashes_of(key), time_ms)
    return use and keys.result(use)


def tidy(keys: KeyTable, time_ms: int) -> None:
    while keys.tidy(time_ms):
        pass


class Use(NamedTuple):
    hashes: bytes
    time_ms: int
    log_index: int
    result: bytes
    caller: str
    scope: bytes


class Model:
    """Each key in a dict, from which it is removed at the first entry after its period."""

    def __init__(self, limits: KeyLimits) -> None:
        self.limits = limits
        self.uses: dict[bytes, Use] = {}
        self.purged = 0

    def advance(self, time_ms: int) -> None:
        oldest = time_ms - self.limits.period_ms
        self.uses = {key: use for key, use in self.uses.items() if use.time_ms >= oldest}

    def is_full(self, caller: str, scope: bytes) -> bool:
        own = [use for use in self.uses.values() if use.caller == caller]
        held = sum(use.scope == scope for use in own), len(own), len(self.uses)
        return any(n >= limit.of(self.limits.count) for n, limit in zip(held, Limit, strict=True))


class Run:
    """Random entries for the model, three replicas, and the tip of the first replica, which lags.

    The first replica keeps all results in a file, the second a few, and the third has no file.
    """

    def __init__(self, seed: int, directory: Path) -> None:
        self.rng = random.Random(seed)
        self.paths = (directory / f"{seed}-{n}" for n in count())
        self.model = Model(KeyLimits(60, 2400))
        stores = (
            store_in(next(self.paths)),
            store_in(next(self.paths)),
            PageStore(),
        )
        stores[1].file_budget = 3 * 4096
        stores[2].memory_budget = 900
        self.replicas = [KeyTable(self.model.limits, store) for store in stores]
        self.lagging = KeyTable(self.model.limits)
        self.tip = KeysAhead(self.lagging)
        self.unapplied: list[Use] = []
        self.time_ms = self.log_index = 0
        self.seen = Counter[str]()

    def step(self) -> None:
        rng = self.rng
        self.log_index += 1
        self.time_ms += rng.choices([0, 1, 20, 100, 1200, 2400], [40, 20, 20, 10, 0.5, 0.5])[0]
        self.model.advance(self.time_ms)
        actions = [self.command, self.change_limits, self.purge, self.restart, self.catch_up]
        rng.choices(actions, [100, 2, 0.5, 3, 15])[0]()
        for replica in self.replicas[: rng.choice([1, 2, 2, 2])]:
            replica.tidy(self.time_ms)

    def command(self) -> None:
        rng, now = self.rng, self.time_ms
        hashes = hashes_of(rng.randrange(150))
        if (first := self.model.uses.get(hashes[:16])) is not None:
            self.repeat(first)
            return
        tables = [*self.replicas, self.tip]
        assert [each.find(hashes, now) for each in tables] == [None] * 4
        caller, scope = rng.choice(["", "", "", "web"]), rng.choice([0, 0, 1, 2]).to_bytes(8)
        [limit] = {each.exceeded(caller, scope, now) for each in tables}
        assert limit is not None or not self.model.is_full(caller, scope)
        self.seen[limit.name if limit else "new"] += 1
        if limit is None:
            result = rng.choice([b"\x81", b"\xc4"]) + rng.randbytes(rng.choice([0, 40, 40, 700]))
            use = self.model.uses[hashes[:16]] = Use(
                hashes, now, self.log_index, result, caller, scope
            )
            self.unapplied.append(use)
            for each in tables:
                each.add(*use[:4], caller=caller, scope=scope)

    def repeat(self, first: Use) -> None:
        stand_in = NO_ERROR if first.result[0] == 0x81 else NO_RESULT
        kept = stand_in if first.log_index < self.model.purged else first.result
        for each in [*self.replicas, self.tip]:
            use = each.find(first.hashes[:16] + b"whatever", self.time_ms)
            assert use is not None
            assert use[:4] == (*first[:3], stand_in)
            result = each.result(use)
            assert result == kept or (result == stand_in and each is not self.replicas[0])
            self.seen["result" if result == first.result else "stand-in"] += 1

    def change_limits(self) -> None:
        self.catch_up()
        limits = KeyLimits(self.rng.choice([20, 60, 200]), self.rng.choice([1000, 2400, 100_000]))
        self.model.limits = limits
        for each in [*self.replicas, self.lagging]:
            each.change_limits(limits, self.time_ms)
        self.tip = KeysAhead(self.lagging)

    def catch_up(self) -> None:
        for use in self.unapplied:
            self.lagging.add(*use[:4], caller=use.caller, scope=use.scope)
            self.lagging.tidy(use.time_ms)
        self.unapplied.clear()

    def purge(self) -> None:
        self.model.purged = self.log_index
        for each in self.replicas:
            each.purge()

    def restart(self) -> None:
        """Replace a replica by its checkpoint, or by a snapshot of the first."""
        at = self.rng.randrange(3)
        old = self.replicas[at]._store
        if self.rng.random() < 0.5 and old.file is not None:
            store, chunks = store_in(old.file.path), [*chunks_of(self.replicas[at], [])]
            store.file_budget = old.file_budget
            new = restored(chunks, store, [])
            assert store.file is not None
            store.file.keep_only(())
        else:
            store = store_in(next(self.paths)) if old.file else old
            store.file_budget = old.file_budget
            new = restored(chunks_of(self.replicas[0]), store)
        new.limits = self.model.limits
        assert replicated(new, self.time_ms) == replicated(self.tip, self.time_ms)
        self.replicas[at] = new


def run_model(directory: Path, patch: pytest.MonkeyPatch, seeds: range = range(3)) -> Counter[str]:
    seen = Counter[str]()
    for seed in seeds:
        # With these salts all keys have one tag. With 9 bits, the numbers wrap.
        salts = random.Random(seed)
        patch.setattr(index, "new_salt", lambda salts=salts: salts.choice([7, 31, 2**63 + 29]))
        patch.setattr(index, "NUMBER_MASK", 511)
        run = Run(seed, directory)
        for _ in range(1500):
            run.step()
        seen += run.seen
        seen["wrapped"] += run.tip._stop > 511
    return seen


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(0, 4, 2))
def test_replicas_and_tip_decide_like_the_model(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    seen = run_model(tmp_path, monkeypatch, range(seed, seed + 2))
    assert {*+seen} == {"new", "result", "stand-in", "wrapped", *Limit.__members__}


def test_few_keys_leave_the_file_unwritten(tmp_path: Path) -> None:
    store = store_in(tmp_path / "pages")
    store.threshold = 10_000
    assert not filled(store).uses_file
    assert not [*tmp_path.iterdir()]
    assert filled(store, 100).uses_file


def test_unreadable_page_raises_and_never_makes_a_key_new(tmp_path: Path) -> None:
    keys = filled(store_in(path := tmp_path / "pages"))
    use = keys.find(hashes_of(1), 0)
    assert use is not None
    path.write_bytes(bytes(path.stat().st_size))
    calls: list[Callable[[], object]] = [
        lambda: keys.find(hashes_of(1), 0),
        lambda: KeysAhead(keys).find(hashes_of(1), 0),
        lambda: keys.result(use),
        lambda: [*chunks_of(keys)],
    ]
    for call in calls:
        with pytest.raises(UnreadablePage):
            call()


def test_pages_that_the_disk_refuses_stay_in_memory_within_its_budget(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(ENOSPC, "full")

    store = store_in(tmp_path / "pages")
    store.memory_budget = 1000
    keys = filled(store, 20)
    monkeypatch.setattr(PageFile, "_write_blocks", refuse)
    for key in range(20, 50):
        keys.add(hashes_of(key), key, key + 1, result_of(key))
    pins: list[object] = []
    for each in keys, restored(chunks_of(keys, pins), store, pins):
        found = [recalled(each, key) for key in (0, 17, 25, 45)]
        assert found == [result_of(0), result_of(17), NO_RESULT, result_of(45)]


def test_budget_drops_the_oldest_results_and_says_so_while_their_keys_last() -> None:
    keys = filled(store := PageStore())
    assert not keys.usage(50).has_dropped_results
    store.memory_budget = 1000
    tidy(keys, 50)
    assert [recalled(keys, key) for key in (0, 45)] == [NO_RESULT, result_of(45)]
    assert 500 < keys.usage(50).result_bytes <= 1000
    assert [keys.usage(at).has_dropped_results for at in (50, 1045)] == [True, False]


def test_capture_is_unchanged_by_later_keys_expiry_and_reuse_of_the_file(tmp_path: Path) -> None:
    keys, pins = filled(store_in(tmp_path / "pages")), list[object]()
    snapshot, checkpoint = chunks_of(keys), chunks_of(keys, pins)

    def go_on(first: int) -> None:
        for key in range(first, first + 100):
            keys.add(hashes_of(key), key * 100, key + 1, result_of(key))
            tidy(keys, key * 100)

    go_on(50)
    tables = [restored(snapshot, PageStore())]
    chunks = [*checkpoint]
    go_on(150)  # Now only the pins hold the pages.
    tables.append(restored(chunks, store := store_in(tmp_path / "pages"), []))
    assert store.file is not None
    store.file.keep_only(())
    for each in tables:
        assert [recalled(each, key) for key in range(51)] == [*map(result_of, range(50)), None]


def test_snapshot_is_written_and_read_one_page_at_a_time(tmp_path: Path) -> None:
    source, store = filled(store_in(tmp_path / "source")), store_in(tmp_path / "target")
    sizes: list[int] = []

    def rows() -> Iterator[Any]:
        for row in source.copy().rows():
            assert store.file is not None
            sizes.append(store.file.size)
            yield row

    KeyTable(store=store).load(rows())
    assert sizes[1:] == [4096 * n for n in range(len(sizes) - 1)]


def test_rows_that_are_incomplete_or_of_the_other_kind_are_refused(tmp_path: Path) -> None:
    keys = filled(store := store_in(tmp_path / "pages"))
    snapshot, checkpoint = [*keys.rows()], [*keys.rows([])]
    broken = [
        checkpoint,
        snapshot[1:],
        snapshot[:-1],
        snapshot[:2] + snapshot[3:],
        snapshot + snapshot[-1:],
        snapshot[:1] + checkpoint[1:],
    ]
    for rows in broken:
        with pytest.raises(CodecError, match="idempotency keys"):
            KeyTable(store=store).load(iter(rows))


def test_steady_keys_take_no_more_file_or_index_and_leave_nothing(tmp_path: Path) -> None:
    keys = KeyTable(KeyLimits(1000, 1000), store := store_in(tmp_path / "pages"))
    assert store.file is not None
    sizes: list[tuple[int, int]] = []
    for key in range(1000):
        keys.add(hashes_of(key), key * 10, key + 1, result_of(key))
        keys.tidy(key * 10)
        sizes.append((store.file.size, sum(map(len, keys._index._buckets.values()))))
    assert [*map(max, zip(*sizes[:300], strict=True))] == [*map(max, zip(*sizes, strict=True))]
    tidy(keys, 11_000)
    assert ([*keys.rows()], keys.page_bytes, keys.uses_file, store.garbage) == ([], 0, False, [])
    assert not keys._index._buckets


def test_index_stays_flat_through_restarts_that_come_before_a_sweep_ends(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(index, "_SWEPT_AT_ONCE", 1)
    keys = KeyTable(limits := KeyLimits(1000, 50))
    for key in range(1000):
        keys.add(hashes_of(key), key, key + 1, b"")
        tidy(keys, key)
        if not key % 12:
            keys = restored(chunks_of(keys, []), PageStore(), [])
            keys.limits = limits
    assert sum(map(len, keys._index._buckets.values())) < 150 * 8


def test_many_expired_pages_are_freed_over_several_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table, "_FREED_AT_ONCE", 5)
    keys = filled(PageStore())
    assert sum(1 for _ in iter(lambda: keys.tidy(2000), False)) > 3


def test_tip_holds_only_the_keys_that_are_not_applied() -> None:
    tip = KeysAhead(applied := filled(PageStore()))
    for key in range(50, 90):
        for each in chain([tip], [applied] * (key < 87)):
            each.add(hashes_of(key), key, key + 1, b"\x01")
    assert [use.log_index for use in tip._unapplied.values()] == [88, 89, 90]


def test_slice_that_expired_under_a_short_period_is_not_continued_under_a_long_one() -> None:
    keys = filled(PageStore())
    keys.change_limits(KeyLimits(10, 10**6), 1100)
    keys.add(hashes_of(0), 1100, 99, b"")
    assert (keys.count(1100), keys.exceeded("", NO_SCOPE, 1100)) == (1, None)


def _model(tmp_path, monkeypatch):
    run_model(tmp_path, monkeypatch)


test_planted_bug_is_detected = detection_test(
    {
        "every key is new": (_model, returns(KeyTable.find, None)),
        "keys never expire": (_model, returns(KeyTable._oldest, 0)),
        "purge keeps results": (_model, skips(Results.clear)),
        "checkpoint does not keep its pages": (_model, skips(PageFile.keep)),
        "nothing is refused": (_model, returns(Shares.exceeded, None)),
    },
    UnreadablePage,
    RuntimeError,
)
