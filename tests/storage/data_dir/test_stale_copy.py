"""Once a follower has acknowledged anything from one copy of its log, it refuses the other."""

import asyncio
import shutil
from typing import Any
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from mosaik._util.loops import run_in_thread
from mosaik.admin.copy import copy_store
from mosaik.errors import StorageFull
from mosaik.machines import Counter
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage import open_existing
from mosaik.storage.data_dir.manifest import Manifest
from mosaik.storage.data_dir.store_check import StoreCheck
from tests.planting import skips
from tests.storage.stores import url_of
from tests.support.members import Member, Members
from tests.support.probes import replica_of
from tests.waiting import until


async def stopped_follower(members: Members) -> tuple[Member, Member, str]:
    """Return the leader, the follower that it needs for a commit, and a URL for a copy."""
    leader, follower = await members.form(2, consensus={"election_timeout": 20})
    await leader.group.execute(Counter.Increment(1))
    await follower.stop()
    (follower.directory / "copy").mkdir()
    return leader, follower, url_of("sqlite", follower.directory / "copy")


@pytest.mark.slow_variants
@pytest.mark.parametrize("bug", [None, StoreCheck.record_write, Manifest.mark_copied])
@pytest.mark.parametrize("used", ["copy", "source", "copied files"])
async def test_unused_store_is_refused_after_one_acknowledgement(
    used: str, bug: Any, members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, follower, copy = await stopped_follower(members)
    skips(StoreCheck.refresh).plant(monkeypatch)  # A crash may come before it.
    if bug is not None:
        skips(bug).plant(monkeypatch)
    if used == "copied files":
        for path in follower.directory.glob("sqlite.db*"):
            shutil.copy(path, follower.directory / "copy")
    else:
        await run_in_thread(copy_store, "sqlite", copy, data_dir=follower.directory)
    follower.settings["storage"], stale = ("sqlite", copy) if used == "source" else (copy, "sqlite")
    await follower.start()
    await leader.group.execute(Counter.Increment(1))
    await follower.stop()
    await leader.stop()

    follower.settings["storage"] = stale
    running = replica_of(follower.join())
    await until(lambda: running.has_ended or running.has_opened.is_set())
    assert ("older copy" in str(running.cause)) == (bug is None)


@pytest.mark.slow
async def test_write_that_cannot_be_recorded_is_not_acknowledged(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, follower, copy = await stopped_follower(members)
    follower.settings["storage"] = copy
    await run_in_thread(copy_store, "sqlite", copy, data_dir=follower.directory)
    await follower.start()
    with monkeypatch.context() as patch:
        patch.setattr(Manifest, "put", put := Mock(side_effect=StorageFull("the disk is full")))
        write = asyncio.ensure_future(leader.group.execute(Counter.Increment(1)))
        await until(lambda: put.call_count > 3 or write.done())
        assert not write.done()
    assert (await write).result == 2


@pytest.mark.slow
@pytest.mark.parametrize("is_copied", [True, False])
async def test_unused_vote_is_spent_only_if_log_was_copied(
    is_copied: bool, members: Members
) -> None:
    leader, follower, copy = await stopped_follower(members)
    await leader.stop()

    def prepare() -> None:
        with open_existing("sqlite", data_dir=follower.directory) as store:
            log = store.log(store.logs()[0])
            log.write(WriteBatch(hard_state=replace(log.hard_state, term=9, voted_for=None)))
        if is_copied:
            copy_store("sqlite", copy, data_dir=follower.directory)

    await run_in_thread(prepare)
    running = replica_of(follower.join())
    await running.has_opened.wait()
    assert running.opened is not None
    assert (running.opened.recovered.hard_state.voted_for is not None) == is_copied
