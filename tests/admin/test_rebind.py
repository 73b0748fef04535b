"""`rebind` moves a log to a new identity, and survives a crash at every step."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from mosaik.admin.rebind import rebind
from mosaik.errors import (
    ConfigError,
    CorruptEntry,
    StorageFull,
    StorageLocked,
    StorageMismatch,
    StoragePoisoned,
)
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage import Change, LogIdentity, Store, open_storage
from mosaik.storage.framework.format.segments import all_segments
from tests.storage.conftest import OpenBackend
from tests.storage.support import (
    OTHER,
    PEER,
    Disk,
    DiskEngine,
    abandon,
    end_of,
    entries,
    hard,
    identity,
    open_disk,
)

OLD = identity("a", speed="1")
NEW = LogIdentity(group=b"n" * 32, peer=PEER, key=OLD.key, components={"speed": "2"})
RUN = entries(3_000, size=1_000)


def fill(store: Store) -> bytes:
    log = store.log(OLD)
    log.append(RUN)
    log.write(WriteBatch(truncate_from=2_990, prune_to=10))
    store.close()
    return log.hard_state.store


def check(handle: Store, store: bytes) -> None:
    assert handle.logs() == [NEW]
    log = handle.log(NEW)
    assert log.get_range(0, 9_999) == RUN[10:2_989]
    assert log.hard_state.store == store
    handle.verify(log)
    with pytest.raises(StorageMismatch):
        handle.log(OLD)


@pytest.mark.slow
def test_rebind_moves_the_log_to_the_new_identity(durable_backend: str, tmp_path: Path) -> None:
    store = fill(open_storage(durable_backend, peer=PEER, data_dir=tmp_path))
    handle = open_storage(durable_backend, peer=PEER, data_dir=tmp_path)
    with pytest.raises(StorageMismatch, match="mosaik log rebind"):
        handle.log(NEW)
    assert rebind(handle, NEW) == OLD
    assert rebind(handle, NEW) == NEW
    check(handle, store)
    handle.close()
    handle = open_storage(durable_backend, peer=PEER, data_dir=tmp_path)
    check(handle, store)
    handle.close()


class _Dies(DiskEngine):
    """An engine that fails at the commit that ``left`` counts down to."""

    left = 0

    def commit(self, changes: Sequence[Change]) -> None:
        type(self).left -= 1
        if not type(self).left:
            raise KeyError("killed")
        super().commit(changes)


@pytest.mark.slow
def test_interrupted_rebind_leaves_the_log_under_its_old_identity(tmp_path: Path) -> None:
    disk = Disk()
    store = fill(Store(open_disk(disk, tmp_path)))
    steps = 0
    while True:
        steps += 1
        handle = open_disk(disk, tmp_path, engine=_Dies)
        _Dies.left = steps
        try:
            rebind(Store(handle), NEW)
        except StoragePoisoned:
            again = open_disk(disk, tmp_path)
            assert again.logs() == [OLD]
            assert again.log(OLD).get_range(0, 9_999) == RUN[10:2_989]
            again.close()
        else:
            check(Store(handle), store)
            abandon(handle)
            break
    assert steps > 3
    # The watermark moved with the log.
    disk.cache = {key: blob for key, blob in disk.cache.items() if key[1] < 2_900}
    with pytest.raises(CorruptEntry, match="2989 entries were acknowledged"):
        open_disk(disk, tmp_path).log(NEW)


def test_rebind_on_full_disk_keeps_the_old_watermark(tmp_path: Path) -> None:
    """The disk fills up at the last step, which deletes the old log."""
    disk = Disk()

    class Full(DiskEngine):
        def commit(self, changes: Sequence[Change]) -> None:
            if any(change.log == OLD.group for change in changes):
                raise StorageFull("no space left on the disk")
            super().commit(changes)

    fill(Store(open_disk(disk, tmp_path)))
    store = open_disk(disk, tmp_path, engine=Full)
    with pytest.raises(StorageFull):
        rebind(Store(store), NEW)
    store.close()
    disk.cache = {key: blob for key, blob in disk.cache.items() if key[1] < 2_900}
    store = open_disk(disk, tmp_path)
    with pytest.raises(CorruptEntry, match="2989 entries were acknowledged"):
        store.log(OLD)
    store.close()


def test_rebind_refuses_missing_open_or_foreign_log(opened: OpenBackend) -> None:
    store = opened()
    with pytest.raises(ConfigError, match="no log with this key or machine"):
        rebind(store, NEW)
    log = store.log(OLD)
    log.append(RUN[:1])
    with pytest.raises(StorageLocked):
        rebind(store, NEW)
    foreign = LogIdentity(group=NEW.group, peer=OTHER, key=NEW.key)
    with pytest.raises(StorageMismatch):
        rebind(store, foreign)
    assert log.last_id == end_of(RUN[:1])


def test_all_segments_continues_after_large_segment_and_gap(tmp_path: Path) -> None:
    """`mosaik log rebind` reads a log this way before it deletes the old one."""
    disk = Disk()
    store = open_disk(disk, tmp_path)
    log = store.log(identity())
    for size in (16, 3 << 20, 16, 16):
        log.append(entries(2, log.last_id, size=size))
    store.close()
    del disk.cache[identity().group, 5]
    store = open_disk(disk, tmp_path)
    log = store.log(identity())
    with store.reading(log.slot) as rows:
        found = [first for run in all_segments(rows) for first, _ in run]
    assert found == [1, 3, 4, 7], "entries 5 and 6 are lost, and no others"
    store.close()


def test_rebind_refuses_log_that_lost_an_acknowledged_vote(tmp_path: Path) -> None:
    """An interrupted move would lose the watermark that reveals the loss."""
    disk = Disk()
    store = open_disk(disk, tmp_path)
    log = store.log(OLD)
    log.append(RUN[:9])
    before = dict(disk.cache)
    log.write(WriteBatch(hard_state=hard(log, term=7)))
    store.close()
    disk.cache = dict(before)
    store = open_disk(disk, tmp_path)
    with pytest.raises(CorruptEntry, match="lacks the last vote"):
        rebind(Store(store), NEW)
    store.close()
    assert disk.cache == before


def test_leftovers_of_interrupted_rebind_do_not_appear_in_a_new_log(tmp_path: Path) -> None:
    disk = Disk()
    fill(Store(open_disk(disk, tmp_path)))
    store = open_disk(disk, tmp_path, engine=_Dies)
    _Dies.left = 3
    with pytest.raises(StoragePoisoned):
        rebind(Store(store), NEW)
    store = open_disk(disk, tmp_path)
    store.log(OLD).delete()
    assert any(log == NEW.group for log, _ in disk.cache)
    log = store.log(NEW)
    assert log.get_range(0, 9_999) == []
    store.close()
    store = open_disk(disk, tmp_path)
    assert store.log(NEW).last_id.index == 0
    store.close()
