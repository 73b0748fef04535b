"""Callers share a listing, but never one that began before their call."""

import asyncio

from mosaik.errors import SnapshotUnavailable
from mosaik.storage.backup.bucket.lister import Lister
from mosaik.storage.snapshots.memory import MemorySnapshotStore
from tests.waiting import until


class Numbering(MemorySnapshotStore):
    """Each listing has its own number as its only name, and ends once ``may_end`` is set."""

    def __init__(self, *, fails: bool = False) -> None:
        super().__init__()
        self.count, self.fails = 0, fails
        self.may_end = asyncio.Event()

    async def names(self, prefix: str) -> list[str]:
        self.count += 1
        if self.fails:
            raise SnapshotUnavailable("the bucket is down")
        await self.may_end.wait()
        return [str(self.count)]


async def test_callers_during_a_listing_share_the_next() -> None:
    lister, store = Lister(), Numbering()
    calls = [asyncio.create_task(lister.names(store)) for _ in range(2)]
    await until(lambda: store.count)
    calls += [asyncio.create_task(lister.names(store)) for _ in range(2)]
    store.may_end.set()
    assert await asyncio.gather(*calls) == [["1"], ["1"], ["2"], ["2"]]


async def test_failure_reaches_every_caller_with_one_request() -> None:
    lister, store = Lister(), Numbering(fails=True)
    errors = await asyncio.gather(lister.names(store), lister.names(store), return_exceptions=True)
    assert ([*map(type, errors)], store.count) == ([SnapshotUnavailable] * 2, 1)


async def test_another_caller_lists_if_the_first_is_cancelled() -> None:
    lister, store = Lister(), Numbering()
    first, second = (asyncio.create_task(lister.names(store)) for _ in range(2))
    await until(lambda: store.count)
    first.cancel()
    store.may_end.set()
    assert await second == ["2"]
