"""`AsyncStorage`: its methods run on a loop of the store's own."""

import asyncio
import sys
import threading
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from examples.journal import Journal
from mosaik.errors import StoragePoisoned, StorageUnavailable
from mosaik.storage import AsyncStorage, Batch, open_existing, open_storage
from mosaik.storage.adapter.plugin import instance_url
from tests.storage.support import PEER, entries, identity


class AsyncJournal(AsyncStorage[int]):
    """Its SQLite connection refuses calls from a second thread."""

    durable = True

    def __init__(self, path: str) -> None:
        self.path = path
        self.inner = Journal(path)
        self.failure: BaseException | None = None
        self.forgets_await = False

    async def open(self) -> None:
        self.loop = asyncio.get_running_loop()
        if self.failure is not None:
            raise self.failure
        self.inner.open()

    async def state(self) -> bytes | None:
        return self.inner.state()

    async def read(self, first: int, last: int) -> Iterable[tuple[int, bytes]]:
        return self.inner.read(first, last)

    async def write(self, batch: Batch[int]) -> Any:
        return self._write(batch) if self.forgets_await else await self._write(batch)

    async def _write(self, batch: Batch[int]) -> None:
        await asyncio.sleep(0)
        if self.failure is not None:
            raise self.failure
        self.inner.write(batch)

    async def close(self) -> None:
        self.inner.close()


@pytest.fixture
def journal(tmp_path: Path) -> AsyncJournal:
    return AsyncJournal(str(tmp_path / "log"))


def test_offline_tools_read_what_an_instance_wrote(journal: AsyncJournal) -> None:
    with open_storage(journal, peer=PEER) as store:
        store.log(identity()).append(entries(3))
    with open_existing(instance_url(journal)) as store:
        assert store.log(identity()).get_range(1, 3) == entries(3)


def test_task_runs_between_calls_and_is_cancelled_at_the_end(journal: AsyncJournal) -> None:
    started = threading.Event()

    async def keep_alive() -> None:
        started.set()
        await asyncio.sleep(3600)

    with open_storage(journal, peer=PEER):
        task = asyncio.run_coroutine_threadsafe(keep_alive(), journal.loop)
        assert started.wait(30)
    assert task.cancelled()
    assert journal.loop.is_closed()


def test_close_returns_although_a_task_ignores_its_cancellation(
    journal: AsyncJournal, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("mosaik.storage.adapter.runners._CANCEL_TIMEOUT", 0.05)
    released = asyncio.Event()
    threads: list[threading.Thread] = []

    async def keep_alive() -> None:
        threads.append(threading.current_thread())
        while not released.is_set():
            with suppress(asyncio.CancelledError):
                await released.wait()

    with open_storage(journal, peer=PEER):
        asyncio.run_coroutine_threadsafe(keep_alive(), journal.loop)
    journal.loop.call_soon_threadsafe(released.set)
    threads[0].join()
    assert "AsyncJournal: a task still runs after close()" in caplog.text


def test_loop_outlives_a_callback_that_ends_it(journal: AsyncJournal) -> None:
    with open_storage(journal, peer=PEER) as store:
        log = store.log(identity())
        for callback in (sys.exit, journal.loop.stop):
            journal.loop.call_soon_threadsafe(callback)
            log.append(entries(1, log.last_id))
        assert log.get_range(1, 2) == entries(2)


def test_failed_open_names_the_line_and_closes_the_loop(journal: AsyncJournal) -> None:
    journal.failure = ValueError("no")
    with pytest.raises(StorageUnavailable, match=r"open\(\) raised ValueError at .*test_async.py"):
        open_storage(journal, peer=PEER)
    assert journal.loop.is_closed()


@pytest.mark.parametrize("failure", [ValueError, asyncio.CancelledError, SystemExit])
def test_any_exception_from_write_poisons_the_store(
    journal: AsyncJournal, failure: type[BaseException]
) -> None:
    with open_storage(journal, peer=PEER) as store:
        log = store.log(identity())
        journal.failure = failure()
        with pytest.raises(StoragePoisoned):
            log.append(entries(1))
        assert failure.__name__ in str(store.poisoned)


def test_write_that_returns_a_coroutine_is_not_acknowledged(journal: AsyncJournal) -> None:
    with open_storage(journal, peer=PEER) as store:
        log = store.log(identity())
        journal.forgets_await = True
        with pytest.raises(StoragePoisoned):
            log.append(entries(1))
        assert "returned an awaitable" in str(store.poisoned)
