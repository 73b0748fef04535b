"""The kit and the join tell a store's author what is wrong, and judge only the store."""

import asyncio
import re
from collections.abc import Iterator
from functools import cache
from itertools import count
from pathlib import Path
from typing import Any, Final

import pytest

from mosaik.errors import StoragePoisoned, StorageUnavailable
from mosaik.storage import open_storage
from mosaik.testing.storage import (
    BackendUnderTest,
    RuleOutcome,
    RuleResult,
    check_backend,
    hangs,
    rules,
    run_rule,
)
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotVerifiable
from mosaik.testing.storage.harness.strace import require_strace
from mosaik.testing.storage.rulebook import space
from mosaik.testing.storage.worker.client import WorkerTimeout
from tests.platforms import needs_linux, needs_posix
from tests.storage.adapter.stores import NeverSyncs
from tests.storage.support import PEER, entries, identity
from tests.support.members import Members
from tests.testing.storage import first_stores as stores

needs_workers = needs_linux("the kit's worker processes")

RULES: Final = {each.id: each for each in rules()}
STACK: Final = r"first_stores.py:\d+ in write\n.*first_stores.py:\d+ in go_wrong"


@pytest.fixture(autouse=True)
def end_hung_calls() -> Iterator[None]:
    stores.release.clear()
    yield
    stores.release.set()


@cache
def backend(store: type) -> BackendUnderTest:
    return BackendUnderTest.for_class(store)


def run(store: type, id_: str) -> RuleResult:
    return run_rule(RULES[id_], backend(store))


@pytest.mark.parametrize(
    "store", [stores.DecimalKeys, stores.ScansOnlyToDelete, stores.HexKeys, stores.LittleEndianKeys]
)
def test_self_test_refuses_keys_that_do_not_sort(store: type[Any]) -> None:
    with pytest.raises(StorageUnavailable, match="Keys must sort like their indexes"):
        open_storage(store(), peer=PEER)


@pytest.mark.parametrize(
    ("store", "boundary"), [(stores.TenDigitKeys, 10**10), (stores.EightHexDigitKeys, 1 << 32)]
)
def test_short_padding_passes_self_test_and_fails_log_rule(store: type[Any], boundary: int) -> None:
    open_storage(store(), peer=PEER).close()
    assert f"below index {boundary} to above" in run(store, "LOG-10").detail


def test_full_padding_passes_log_rule() -> None:
    assert run(stores.SortedKeys, "LOG-10").outcome is RuleOutcome.PASSED


def test_poisoned_store_names_the_exception_and_its_line(tmp_path: Path) -> None:
    store = open_storage(stores.Raises(str(tmp_path / "store")), peer=PEER)
    with pytest.raises(StoragePoisoned, match=r"ValueError at .*first_stores.py:\d+: document too"):
        store.log(identity()).append(entries(1))
    store.close()


@pytest.mark.parametrize("store", [stores.Raises, stores.WrapsItsError])
@pytest.mark.parametrize(
    "id_", ["LOG-02", pytest.param("MODEL-01", marks=[pytest.mark.slow, needs_workers])]
)
def test_failed_rule_has_the_exception_and_its_stack(store: type, id_: str) -> None:
    detail = run(store, id_).detail
    assert re.search("ValueError.*document too large", detail), detail
    assert re.search(STACK, detail), detail


@pytest.mark.parametrize(
    "id_", ["LOG-02", pytest.param("MODEL-01", marks=[pytest.mark.slow, needs_workers])]
)
def test_failed_rule_has_the_first_error_although_closing_fails_too(id_: str) -> None:
    detail = run(stores.AlsoFailsToClose, id_).detail
    assert re.search(r"StorageLocked: the cursor is busy\n.*first_stores.py:\d+ in read", detail)


def test_failed_rule_omits_an_error_that_the_store_has_handled() -> None:
    detail = run(stores.HandlesAnError, "LOG-02").detail
    assert "no luck" in detail
    assert "document too large" not in detail


@needs_workers
@pytest.mark.slow
def test_crashed_worker_is_reported_with_its_stack() -> None:
    assert re.search(f"SIGABRT.*\n.*{STACK}", run(stores.Crashes, "MODEL-01").detail)


@needs_workers
@pytest.mark.slow
@pytest.mark.parametrize("store", [stores.Hangs, stores.HangsHoldingTheGil])
def test_hung_worker_is_reported_with_its_stack(store: type) -> None:
    # The backend is another one, because the kit would first wait for a trial run of this store.
    with RuleContext(backend(stores.Raises)) as context:
        worker = context.start_worker()
        worker.call("open", *backend(store).place(context.directory))
        worker.send("append", 0, 1)
        with pytest.raises(WorkerTimeout, match=STACK):
            worker.receive(2)


@needs_posix("signals")
@pytest.mark.slow
def test_hang_fails_the_rule_with_its_stack_and_ends_the_check(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    subject = backend(stores.Hangs)
    description = subject.describe()
    monkeypatch.setattr(subject, "describe", lambda: description)
    monkeypatch.setattr(hangs, "HANG_TIMEOUT", 3.0)
    card = check_backend(subject, only=[RULES["LOG-02"], RULES["LOG-07"]])
    details = {each.rule: each.detail for each in card.results}
    assert card.failed
    assert re.search(STACK, details["LOG-02"])
    assert "the store hung in LOG-02" in details["LOG-07"]


@needs_posix("signals")
@pytest.mark.slow
def test_hung_coroutine_is_reported_with_its_stack(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hangs, "HANG_TIMEOUT", 1.5)
    with pytest.raises(hangs.StoreHung, match=r"in open\n.* in connect"):
        backend(stores.AwaitsForever).describe()


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.parametrize(
    ("store", "method"), [(stores.HangsInOpen, "open"), (stores.Hangs, "go_wrong")]
)
async def test_join_logs_the_stack_of_a_hung_store(
    store: type[Any],
    method: str,
    members: Members,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr("mosaik.replica.log.open._OPEN_STALL_TIMEOUT", 0.1)
    monkeypatch.setattr("mosaik.replica.log.io.WRITE_STALL_TIMEOUT", 2.0)
    member = await members.add(storage=store(str(tmp_path / "store")))
    group = member.join()
    try:
        async with asyncio.timeout(30):
            while not re.search(rf"first_stores.py:\d+ in {method}", caplog.text):
                await asyncio.sleep(0.05)
    finally:
        stores.release.set()
    await group.when().online()


@needs_workers
@pytest.mark.slow
def test_worker_leaves_the_watermark_alone_after_a_slow_commit() -> None:
    with RuleContext(backend(stores.Slow)) as context:
        worker = context.open_in_worker(context.directory)
        watermark = context.directory / "store.mosaik.watermark"
        before = watermark.read_bytes()
        for _ in range(3):
            worker.call("append", 0, 1)
        assert watermark.read_bytes() == before


@needs_workers
@pytest.mark.slow
@pytest.mark.parametrize(
    ("store", "id_", "outcome"),
    [
        (stores.SyncsOnceMore, "BATCH-05", RuleOutcome.PASSED),
        (NeverSyncs, "ERR-01", RuleOutcome.NOT_APPLICABLE),
        (stores.KeepsDataElsewhere, "CORR-04", RuleOutcome.NOT_VERIFIED),
    ],
)
def test_rule_ignores_timed_work_and_the_watermark(
    store: type, id_: str, outcome: RuleOutcome
) -> None:
    try:
        require_strace()
    except NotVerifiable as reason:
        pytest.skip(str(reason))
    result = run(store, id_)
    assert result.outcome is outcome, result.detail


def test_cost_rule_passes_on_a_computer_that_slows_down(monkeypatch: pytest.MonkeyPatch) -> None:
    ticks = count()
    monkeypatch.setattr("time.process_time", lambda: next(ticks) ** 3)
    assert run(stores.SortedKeys, "SPACE-02").outcome is RuleOutcome.PASSED


@pytest.mark.slow
def test_space_rule_waits_for_background_work(monkeypatch: pytest.MonkeyPatch) -> None:
    sizes = iter([1 << 30])

    def stored_bytes(*_: object) -> int:
        return next(sizes, 0)

    monkeypatch.setattr(space, "_stored_bytes", stored_bytes)
    assert run(NeverSyncs, "SPACE-01").outcome is RuleOutcome.PASSED


@pytest.mark.parametrize(
    ("store", "batch"),
    [
        (stores.KeepsCacheAtLargeBatch, "20 of 250,000 bytes"),
        (stores.KeepsCacheAtLongBatch, "1,100 of 16 bytes"),
    ],
)
def test_stale_cache_after_large_replacement_fails_and_names_the_batch(store, batch):
    result = run(store, "LOG-07")
    assert result.outcome is RuleOutcome.FAILED
    assert f"replaced 15 small entries with {batch}" in result.detail
