"""A running node prunes its way out of a full store, although the write in progress does not fit."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from mosaik import Offline, OutcomeUnknown
from mosaik.consensus import Persist
from mosaik.errors import StorageFull
from mosaik.groups.runtime.log.io import LogIO
from mosaik.machines import Map
from mosaik.primitives.hard_state import HardState, LogId, SnapshotRef, WriteBatch
from tests.groups.runtime.snapshots.harness import pruned_index, running

LARGE = bytes(100_000)


@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_node_prunes_when_its_store_is_full(
    tmp_path: Path, has_snapshot: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """The store is smaller than the policy's limits, so no snapshot would become due."""
    pytest.importorskip("lmdb")
    storage = f"lmdb:///{tmp_path}/log?map_size=2MiB&max_map_size=2MiB"
    async with running(tmp_path, Map(str, bytes), storage) as group:
        for count in range(30):
            async with asyncio.timeout(20):
                with suppress(Offline, OutcomeUnknown):
                    await group.execute(Map.Insert("key", LARGE))
                await group.when().online()
            if has_snapshot and count == 5:
                await group.snapshot()
        await group.execute(Map.Insert("last", b"value"))
        assert "waiting until the store accepts writes again" in caplog.text
        assert await pruned_index(group) > 0
    async with running(tmp_path, Map(str, bytes), storage) as group:
        assert await group.query(Map.Items()) == {"key": LARGE, "last": b"value"}


async def test_write_that_was_overtaken_does_not_record_its_older_snapshot() -> None:
    old, new = (SnapshotRef(LogId(1, index, 0), "name", 0, b"") for index in (10, 20))
    prune = WriteBatch[Any](prune_to=20, snapshot=new)
    written: list[WriteBatch[Any]] = []

    class FullLog:
        def write(self, batch: WriteBatch[Any], done: Any) -> None:
            if written or batch is prune:
                written.append(batch)
            done(None if written else StorageFull("planted by the test"))

        def read(self, first: int, last: int, limit: int, done: Any) -> None: ...

    loop = asyncio.get_running_loop()
    persisted: asyncio.Future[int] = loop.create_future()
    log_io = LogIO(
        "group",
        FullLog(),
        loop,
        on_persisted=persisted.set_result,
        on_blocked=lambda: None,
        on_error=persisted.set_exception,
        pending_prune=lambda: prune,
    )
    log_io.write(Persist(7, WriteBatch(HardState(term=2), prune_to=10, snapshot=old)))
    assert (await persisted, written) == (7, [prune, WriteBatch(HardState(term=2))])
