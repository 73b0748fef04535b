"""Tests of the writer thread: ordering, group commit, and which batches an error affects."""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from mosaik.errors import (
    InvalidBatch,
    StorageClosed,
    StorageError,
    StorageFull,
    StoragePoisoned,
    StorageUnavailable,
)
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage import Change, GroupLog, Store, Writer, open_storage, writer
from mosaik.storage.framework.format.watermark import Watermark
from mosaik.storage.framework.open import open_engine_store
from mosaik.storage.framework.store import EngineStore
from tests.storage.support import PEER, Disk, DiskEngine, entries, identity, open_disk
from tests.waiting import turns


class GatedEngine(DiskEngine):
    """An engine whose commits block until its gate is set."""

    gate: threading.Event
    commits: list[int]

    def commit(self, changes: Sequence[Change]) -> None:
        self.gate.wait()
        self.commits.append(len(changes))
        super().commit(changes)


class Rig:
    """A writer on a gated engine, with a record of its commits and outcomes."""

    def __init__(self, path: Path) -> None:
        self.disk = Disk()
        self.gate = threading.Event()
        self.gate.set()
        self.commits: list[int] = []
        self.path = path
        engine = type("Gated", (GatedEngine,), {"gate": self.gate, "commits": self.commits})
        self.store: EngineStore = open_disk(self.disk, path, engine=engine)
        self.writer = Writer(Store(self.store), owned=True)
        self.outcomes: list[tuple[str, StorageError | None]] = []

    def log(self, name: str) -> GroupLog[Any]:
        log = self.store.log(identity(name))
        self.commits.clear()
        return log

    def submit(self, name: str, log: GroupLog[Any], batch: WriteBatch[Any]) -> None:
        self.writer.write(log, batch, lambda error: self.outcomes.append((name, error)))

    async def drain(self) -> None:
        await self.writer.call(lambda: None)


@pytest.fixture
async def rig(tmp_path: Path) -> AsyncIterator[Rig]:
    rig = Rig(tmp_path)
    yield rig
    rig.gate.set()
    await rig.writer.close()


def batch(*of: Any) -> WriteBatch[Any]:
    return WriteBatch(entries=list(of))


async def test_writer_commits_queued_batches_together(rig: Rig) -> None:
    logs = {name: rig.log(name) for name in "abcd"}
    (entry,) = entries(1)
    rig.gate.clear()
    for name, log in logs.items():
        rig.submit(name, log, batch(entry))
    rig.gate.set()
    await rig.drain()
    assert rig.outcomes == [(name, None) for name in "abcd"]
    assert sum(rig.commits) == 4
    # The thread may have taken the first batch before the second was queued.
    assert len(rig.commits) <= 2
    assert all(log.last().index == 1 for log in logs.values())


async def test_writer_commits_batches_of_one_log_separately_and_in_order(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = rig.log("a")
    tried: list[int] = []
    commit = rig.store.commit

    def counted(batches: Sequence[tuple[GroupLog[Any], WriteBatch[Any]]]) -> None:
        tried.append(len(batches))
        commit(batches)

    monkeypatch.setattr(rig.store, "commit", counted)
    run = entries(5)
    rig.gate.clear()
    for entry in run:
        rig.submit(str(entry.index), log, batch(entry))
    rig.gate.set()
    await rig.drain()
    assert rig.outcomes == [(str(index), None) for index in range(1, 6)]
    assert tried == rig.commits == [1] * 5
    assert log.get_range(1, 9) == run


async def test_read_sees_exactly_the_earlier_writes(rig: Rig) -> None:
    log = rig.log("a")
    run = entries(2)
    rig.submit("1", log, batch(run[0]))
    first = asyncio.ensure_future(rig.writer.call(lambda: log.get_range(1, 9)))
    await turns()
    rig.submit("2", log, batch(run[1]))
    assert await first == run[:1]
    assert await rig.writer.call(lambda: log.get_range(1, 9)) == run


async def test_invalid_batch_fails_only_its_own_group(rig: Rig) -> None:
    a, b, c, d = (rig.log(name) for name in "abcd")
    run = entries(2)
    rig.gate.clear()
    rig.submit("first", d, batch(run[0]))
    rig.submit("a", a, batch(run[0]))
    rig.submit("b", b, batch(run[1]))
    rig.submit("c", c, batch(run[0]))
    rig.gate.set()
    await rig.drain()
    outcomes = dict(rig.outcomes)
    assert isinstance(outcomes["b"], InvalidBatch)
    assert outcomes["a"] is outcomes["c"] is None
    assert (a.last().index, b.last().index, c.last().index) == (1, 0, 1)


async def test_write_to_deleted_log_fails_only_its_own_group(rig: Rig) -> None:
    logs = {name: rig.log(name) for name in ("first", "gone", "other")}
    logs["gone"].delete()
    rig.gate.clear()
    for name, log in logs.items():
        rig.submit(name, log, batch(entries(1)[0]))
    rig.gate.set()
    await rig.drain()
    assert isinstance(dict(rig.outcomes)["gone"], StorageClosed)
    assert logs["other"].last().index == 1


async def test_planted_bug_without_retry_per_batch_is_caught(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Planted bug: a refused transaction is not retried one batch at a time.
    monkeypatch.setattr(writer, "_REFUSALS", ())
    with pytest.raises((AssertionError, KeyError)):
        await test_invalid_batch_fails_only_its_own_group(rig)


async def test_full_disk_fails_only_the_batch_that_does_not_fit(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, small, large = rig.log("first"), rig.log("small"), rig.log("large")
    commit = DiskEngine.commit

    def limited(self: DiskEngine, changes: Sequence[Change]) -> None:
        if sum(len(blob) for change in changes for _, blob in change.segments) > 500:
            raise StorageFull("no space left on the disk")
        commit(self, changes)

    monkeypatch.setattr(DiskEngine, "commit", limited)
    rig.gate.clear()
    rig.submit("first", first, batch(*entries(1)))
    rig.submit("small", small, batch(*entries(1)))
    rig.submit("large", large, batch(*entries(1, size=1000)))
    rig.gate.set()
    await rig.drain()
    outcomes = dict(rig.outcomes)
    assert outcomes["small"] is None
    assert isinstance(outcomes["large"], StorageFull)
    assert rig.store.poisoned is None


async def test_poisoned_store_fails_all_later_requests(rig: Rig) -> None:
    a, b = rig.log("a"), rig.log("b")
    rig.disk.fail_syncs = 1
    rig.submit("a", a, batch(*entries(1)))
    await rig.drain()
    rig.submit("b", b, batch(*entries(1)))
    await rig.drain()
    assert [type(error) for _, error in rig.outcomes] == [StoragePoisoned] * 2
    with pytest.raises(StoragePoisoned):
        await rig.writer.call(lambda: a.get(1))


async def test_writer_limits_transaction_size(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(writer, "MAX_TRANSACTION", 1000)
    logs = [rig.log(str(number)) for number in range(6)]
    huge = rig.log("huge")
    rig.gate.clear()
    for number, log in enumerate(logs):
        rig.submit(str(number), log, batch(*entries(1, size=400)))
    rig.submit("huge", huge, batch(*entries(1, size=5000)))
    rig.gate.set()
    await rig.drain()
    assert all(error is None for _, error in rig.outcomes)
    assert max(rig.commits) <= 2
    assert sum(rig.commits) == 7


async def test_event_loop_runs_while_commit_blocks(rig: Rig) -> None:
    log = rig.log("a")
    rig.gate.clear()
    rig.submit("a", log, batch(*entries(1)))
    await turns(100)
    assert not rig.outcomes
    rig.gate.set()
    await rig.drain()
    assert rig.outcomes == [("a", None)]


async def test_idle_writer_flushes_watermark(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    flushed = asyncio.Event()
    loop = asyncio.get_running_loop()
    flush = Watermark.flush

    def flush_and_signal(self: Watermark) -> None:
        flush(self)
        loop.call_soon_threadsafe(flushed.set)

    monkeypatch.setattr(Watermark, "flush", flush_and_signal)
    rig.submit("a", rig.log("a"), batch(*entries(3)))
    await rig.drain()
    await asyncio.wait_for(flushed.wait(), 10)
    mark = Watermark.open(rig.path / "mosaik.watermark")
    assert mark is not None
    assert mark.mark(identity("a").group).last_id.index == 3
    mark.close()


async def test_continuous_reads_do_not_delay_watermark(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(writer, "IDLE_DELAY", 600.0)
    monkeypatch.setattr(writer, "MAX_LAG", 0.0)
    rig.submit("a", rig.log("a"), batch(*entries(3)))
    await rig.drain()
    mark = Watermark.open(rig.path / "mosaik.watermark")
    assert mark is not None
    assert mark.mark(identity("a").group).last_id.index == 3
    mark.close()


async def test_call_raises_exception_of_job(rig: Rig) -> None:
    def fail() -> None:
        raise LookupError("no")

    with pytest.raises(LookupError):
        await rig.writer.call(fail)
    await rig.drain()


class FlakyStore:
    """A store that raises one unexpected exception and then works normally."""

    key = "flaky"
    poisoned = None

    def __init__(self, *, when_idle: bool = False) -> None:
        self.when_idle = when_idle
        self.raised = threading.Event()

    def commit(self, batches: Sequence[Any]) -> None:
        if not self.when_idle:
            self._raise()

    def idle(self) -> None:
        if self.when_idle:
            self._raise()

    def _raise(self) -> None:
        if not self.raised.is_set():
            self.raised.set()
            raise RuntimeError("something of its own")


async def outcome(writer: Writer, log: GroupLog[Any], *written: Entry[Any]) -> StorageError | None:
    done: asyncio.Future[StorageError | None] = asyncio.get_running_loop().create_future()
    writer.write(log, batch(*written), done.set_result)
    return await asyncio.wait_for(done, 30)


@pytest.mark.parametrize("when_idle", [False, True])
async def test_unexpected_store_exception_fails_all_later_writes(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, when_idle: bool
) -> None:
    """The exception may come from a commit or from the idle call."""
    monkeypatch.setattr(writer, "IDLE_DELAY", 0.01)
    flaky: Any = FlakyStore(when_idle=when_idle)
    other = Writer(Store(flaky, lambda: None))
    if when_idle:
        assert await asyncio.to_thread(flaky.raised.wait, 30)
    for _ in range(3):
        error = await outcome(other, rig.log("a"))
        assert isinstance(error, StoragePoisoned)
        assert isinstance(error.__cause__, RuntimeError)
    await other.close()


class Panic(BaseException):
    """The kind of exception that a panic in a Rust driver raises."""


async def test_writer_thread_survives_driver_panic(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def panics(*_: object) -> None:
        raise Panic("called `Option::unwrap()` on a `None` value")

    other = Writer(Store(open_disk(Disk(), tmp_path)), owned=True)
    log = await other.call(lambda: other.store.log(identity()))
    with pytest.raises(RuntimeError, match="panicked: Panic"):
        await asyncio.wait_for(other.call(panics), 30)
    monkeypatch.setattr(DiskEngine, "commit", panics)
    for _ in range(2):
        assert isinstance(await outcome(other, log, *entries(1)), StoragePoisoned)
    await other.close()


async def test_failing_callback_does_not_block_next_callback(rig: Rig) -> None:
    problems: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: problems.append(context))

    def fail(_: object) -> None:
        raise LookupError("no")

    a, b = rig.log("a"), rig.log("b")
    rig.gate.clear()
    rig.writer.write(a, batch(*entries(1)), fail)
    rig.submit("b", b, batch(*entries(1)))
    rig.gate.set()
    await rig.drain()
    assert rig.outcomes == [("b", None)]
    assert [type(problem["exception"]) for problem in problems] == [LookupError]


async def test_close_completes_submitted_writes_and_ends_thread(tmp_path: Path) -> None:
    rig = Rig(tmp_path)
    log = rig.log("a")
    for entry in entries(20):
        rig.submit("a", log, batch(entry))
    await rig.writer.close()
    await rig.writer.close()
    assert [error for _, error in rig.outcomes] == [None] * 20
    with pytest.raises(StorageClosed):
        rig.submit("a", log, batch())
    with pytest.raises(StorageClosed):
        log.get(1)
    for thread in threading.enumerate():
        if rig.store.key in thread.name:
            thread.join(10)
            assert not thread.is_alive()


async def test_writers_of_one_store_share_one_thread(tmp_path: Path) -> None:
    store = open_disk(Disk(), tmp_path)
    a, b = Writer(Store(store)), Writer(Store(store))
    names: list[str] = [await w.call(lambda: threading.current_thread().name) for w in (a, b)]
    assert names[0] == names[1]
    await a.close()
    assert await b.call(lambda: threading.current_thread().name) == names[1]
    await b.close()
    store.close()


async def test_open_closes_store_if_thread_cannot_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fails(_: writer.Worker) -> None:
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as patch:
        patch.setattr(writer.Worker, "start", fails)
        with pytest.raises(RuntimeError, match="new thread"):
            await Writer.open(lambda: Store(open_disk(Disk(), tmp_path)))
    opened = await Writer.open(lambda: Store(open_disk(Disk(), tmp_path)))
    assert await opened.call(lambda: opened.store.logs()) == []
    await opened.close()


async def test_open_runs_opener_off_the_event_loop() -> None:
    threads: list[str] = []

    def opener() -> Store:
        threads.append(threading.current_thread().name)
        return open_storage("memory", peer=PEER)

    opened = await Writer.open(opener)
    assert threads != [threading.current_thread().name]
    log = await opened.call(lambda: opened.store.log(identity()))
    assert log.last().index == 0
    await opened.close()


@pytest.mark.parametrize("loop_ends", [False, True])
def test_cancelled_open_closes_the_store(loop_ends: bool) -> None:
    """This must work even if the loop's executor has shut down by the time the store is open."""
    opening, gate, closed = threading.Event(), threading.Event(), threading.Event()

    class Threads(ThreadPoolExecutor):
        def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
            gate.set()
            super().shutdown(wait, cancel_futures=cancel_futures)

    class Late:
        def close(self) -> None:
            closed.set()

    def opener() -> Any:
        opening.set()
        gate.wait(10)
        return Late()

    async def cancel_open() -> None:
        asyncio.get_running_loop().set_default_executor(Threads())
        task = asyncio.ensure_future(Writer.open(opener))
        await asyncio.to_thread(opening.wait, 10)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        if not loop_ends:
            gate.set()
            assert await asyncio.to_thread(closed.wait, 10)

    asyncio.run(cancel_open())
    assert closed.wait(10)


def test_read_error_during_truncation_fails_only_that_batch(tmp_path: Path) -> None:
    """A truncation reads the log before it writes."""

    class UnreadableEngine(DiskEngine):
        blind = False

        def segments(
            self, log: bytes, first: int, last: int, limit: int
        ) -> list[tuple[int, bytes]]:
            if self.blind and log == identity("a").group:
                raise OSError(5, "Input/output error")
            return super().segments(log, first, last, limit)

    engine = UnreadableEngine(Disk())
    store = open_engine_store(lambda: engine, key="blind", url="blind", peer=PEER)
    logs = [store.log(identity(name)) for name in "ab"]
    for log in logs:
        log.append(entries(5))
    engine.blind = True

    async def write() -> list[Any]:
        outcomes: list[Any] = []
        writer = Writer(Store(store), owned=True)
        ready = threading.Event()
        writer.run(lambda: ready.wait(10), lambda _: None)  # Both writes share a transaction.
        writer.write(logs[0], WriteBatch(truncate_from=3), outcomes.append)
        writer.write(logs[1], WriteBatch(entries=entries(1, logs[1].last_id)), outcomes.append)
        ready.set()
        await writer.close()
        return outcomes

    unreadable, good = asyncio.run(write())
    assert isinstance(unreadable, StorageUnavailable)
    assert good is None


def test_outcomes_for_closed_loop_are_dropped(tmp_path: Path) -> None:
    rig: list[Rig] = []
    gate: Callable[[], bool]

    async def submit() -> None:
        rig.append(Rig(tmp_path))
        log = rig[0].log("a")
        rig[0].gate.clear()
        rig[0].submit("a", log, batch(*entries(1)))

    asyncio.run(submit())
    gate = rig[0].gate.is_set
    assert not gate()
    rig[0].gate.set()

    async def close() -> None:
        await rig[0].writer.close()

    asyncio.run(close())
    assert rig[0].outcomes == []
