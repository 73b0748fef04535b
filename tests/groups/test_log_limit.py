"""A store that has reached its limit of logs refuses a new group for good, and serves the others."""

import asyncio
from contextlib import closing
from pathlib import Path
from types import ModuleType

import pytest
from msgspec.structs import replace

from examples.journal import Journal
from mosaik import GroupKey, GroupTerminated
from mosaik.errors import StorageMismatch
from mosaik.machines import Counter
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage import open_storage
from mosaik.storage.adapter import packing, single_entries
from mosaik.storage.framework import catalog
from mosaik.storage.framework.format.watermark import Mark
from mosaik.storage.framework.rebind import move_log
from tests.storage.adapter.stores import DictStore
from tests.storage.support import PEER, identity
from tests.support.fakes import fast
from tests.support.members import Members, Settings

SOLE = Settings(network={}, consensus=fast(bootstrap_expect=1))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "limit", "storage"),
    [
        (packing, "MAX_GROUPS", "sqlite"),
        (single_entries, "MAX_GROUPS", DictStore),
        (catalog, "MAX_LOGS", "sqlite"),
    ],
    ids=["packed", "unpacked", "watermark"],
)
async def test_join_fails_at_the_limit_of_logs_until_another_group_is_left(
    members: Members,
    monkeypatch: pytest.MonkeyPatch,
    module: ModuleType,
    limit: str,
    storage: object,
) -> None:
    monkeypatch.setattr(module, limit, 1)
    member = await members.start(SOLE, storage=storage)
    first = member.group
    async with asyncio.timeout(60):
        with pytest.raises(GroupTerminated, match="limit of 1 logs; put this group") as ended:
            await member.start(key=GroupKey.generate())
        assert isinstance(ended.value.__cause__, StorageMismatch)
        await member.group.close()
        await first.execute(Counter.Increment(1))
        await first.leave(end_cluster=True)
        await first.close()
        second = await member.start()
        await second.execute(Counter.Increment(1))


def test_move_that_the_limit_of_logs_refuses_keeps_the_mark_of_the_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(single_entries, "MAX_GROUPS", 1)
    old, path = identity("old"), str(tmp_path / "journal.db")
    with closing(open_storage(Journal(path), peer=PEER)) as store:
        log = store.log(old)
        voted = replace(log.hard_state, term=3)
        store.commit([(log, WriteBatch(hard_state=voted))])
    with closing(open_storage(Journal(path), peer=PEER)) as store:
        mark = store.shared.catalog.mark(old.group)
        with pytest.raises(StorageMismatch, match="limit of 1 logs"):
            move_log(store.shared, old.group, identity("new"))
        store.idle()
        assert store.shared.catalog.mark(old.group) == mark != Mark()
