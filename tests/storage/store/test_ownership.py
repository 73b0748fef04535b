"""Rules 1 and 9: whose store it is, whose log, and whether the machine restarted under it."""

from __future__ import annotations

import logging
import sqlite3
from pathlib import Path

import msgspec
import pytest

from mosaik.errors import (
    CorruptEntry,
    StorageFormatTooNew,
    StorageFull,
    StorageMismatch,
    StorageUnavailable,
)
from mosaik.primitives.ids import short
from mosaik.primitives.position import Cursor
from mosaik.storage import Change, SyncMode, open_storage
from mosaik.storage.store import catalog, ownership
from mosaik.storage.store import ownership as identity_module
from mosaik.storage.store.format import metadata
from mosaik.storage.store.format.metadata import STORE_KEY, StoreRecord
from tests.storage.stores import child, place_of, url_of
from tests.storage.support import (
    OTHER,
    PEER,
    Disk,
    DiskEngine,
    abandon,
    entries,
    identity,
    open_disk,
)


@pytest.fixture
def disk() -> Disk:
    return Disk()


def test_a_store_belongs_to_one_node(disk: Disk, tmp_path: Path) -> None:
    open_disk(disk, tmp_path).close()
    with pytest.raises(
        StorageMismatch, match="belongs to node 7070707070, not to 6f6f6f6f6f"
    ) as caught:
        open_disk(disk, tmp_path, peer=OTHER)
    assert caught.value.part == "peer"
    store = open_disk(disk, tmp_path)
    with pytest.raises(StorageMismatch):
        store.log(identity(peer=OTHER))
    store.close()


def test_a_changed_parameter_is_named_with_its_values_and_the_cure(
    disk: Disk, tmp_path: Path
) -> None:
    store = open_disk(disk, tmp_path)
    store.log(identity("a", machine="counter", heartbeat_interval="0.5")).append(entries(1))
    store.close()
    store = open_disk(disk, tmp_path)
    changed = identity("a", machine="counter", heartbeat_interval="0.25")
    changed = type(changed)(
        group=b"n" * 32, peer=changed.peer, key=changed.key, components=changed.components
    )
    with pytest.raises(StorageMismatch, match=r"'0\.5' and now is '0\.25'.*log rebind") as caught:
        store.log(changed)
    assert caught.value.part == "heartbeat_interval"
    assert [log.group for log in store.logs()] == [identity("a").group]
    store.log(identity("another key", machine="counter"))
    store.close()


def test_the_same_group_under_another_key_is_refused(disk: Disk, tmp_path: Path) -> None:
    store = open_disk(disk, tmp_path)
    mine = identity("a")
    store.log(mine)
    with pytest.raises(StorageMismatch, match="another key"):
        store.log(type(mine)(group=mine.group, peer=mine.peer, key=b"x" * 32))
    store.close()


@pytest.mark.parametrize("field", ["group", "peer", "key"])
def test_ids_have_their_length(disk: Disk, tmp_path: Path, field: str) -> None:
    store = open_disk(disk, tmp_path)
    short = msgspec.structs.replace(identity(), **{field: b"short"})
    with pytest.raises(ValueError, match=field):
        store.log(short)
    store.close()


def test_a_store_id_stays(disk: Disk, tmp_path: Path) -> None:
    store = open_disk(disk, tmp_path)
    first = store.log(identity()).hard_state.store
    store.close()
    store = open_disk(disk, tmp_path)
    assert store.log(identity()).hard_state.store == first
    store.close()


def test_a_lost_watermark_is_refused(disk: Disk, tmp_path: Path) -> None:
    open_disk(disk, tmp_path).close()
    (tmp_path / "mosaik.watermark").unlink()
    with pytest.raises(CorruptEntry, match=r"watermark .* is missing"):
        open_disk(disk, tmp_path)


def test_another_stores_watermark_is_refused(disk: Disk, tmp_path: Path) -> None:
    open_disk(disk, tmp_path / "a").close()
    open_disk(Disk(), tmp_path / "b").close()
    (tmp_path / "b" / "mosaik.watermark").rename(tmp_path / "a" / "mosaik.watermark")
    with pytest.raises(StorageMismatch, match="belongs to store") as caught:
        open_disk(disk, tmp_path / "a")
    assert caught.value.part == "store"


def test_a_store_that_died_while_it_was_made_is_made_again(disk: Disk, tmp_path: Path) -> None:
    # The watermark is there first; a stamped store without one would be refused for good.
    open_disk(disk, tmp_path).close()
    disk.cache.clear()
    open_disk(disk, tmp_path).close()


def test_logs_without_a_store_record_are_refused(disk: Disk, tmp_path: Path) -> None:
    store = open_disk(disk, tmp_path)
    store.log(identity())
    store.close()
    del disk.cache[STORE_KEY, -1]
    with pytest.raises(CorruptEntry, match="its own record is gone"):
        open_disk(disk, tmp_path)


def test_somebody_elses_database_is_left_as_it_is(tmp_path: Path) -> None:
    pytest.importorskip("sqlalchemy")
    path = tmp_path / "app.db"
    with sqlite3.connect(path) as theirs:
        theirs.execute("CREATE TABLE alembic_version (version_num VARCHAR(32) NOT NULL)")
        theirs.execute("INSERT INTO alembic_version VALUES ('0001')")
    theirs.close()
    before = path.read_bytes()
    for _ in range(2):
        with pytest.raises(StorageUnavailable, match="does not belong to a store of mosaik"):
            open_storage(f"sqlite://{path}", peer=PEER)
    assert path.read_bytes() == before
    assert [each.name for each in tmp_path.iterdir()] == ["app.db"]


def test_somebody_elses_lmdb_is_left_as_it_is(tmp_path: Path) -> None:
    """It would take our keys, and be removed with them where the machine may have lost some."""
    lmdb = pytest.importorskip("lmdb")
    with lmdb.open(str(tmp_path)) as theirs, theirs.begin(write=True) as transaction:
        transaction.put(b"their", b"value")
    before = {each.name: each.read_bytes() for each in tmp_path.iterdir()}
    for _ in range(2):
        with pytest.raises(StorageUnavailable, match=r"data\.mdb is not of a store of mosaik"):
            open_storage(f"lmdb://{tmp_path}?sync=os", peer=PEER)
    assert {each.name: each.read_bytes() for each in tmp_path.iterdir()} == before


def test_a_newer_format_is_refused(
    disk: Disk, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(metadata, "FORMAT", 2)
    open_disk(disk, tmp_path).close()
    monkeypatch.undo()
    with pytest.raises(StorageFormatTooNew, match="format 2"):
        open_disk(disk, tmp_path)


class _Boots:
    """A machine that can be restarted."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.number = 0
        monkeypatch.setattr(identity_module, "boot_id", lambda: bytes([self.number]) * 16)


@pytest.fixture
def boots(monkeypatch: pytest.MonkeyPatch) -> _Boots:
    return _Boots(monkeypatch)


def test_unsynced_entries_survive_the_process(disk: Disk, tmp_path: Path, boots: _Boots) -> None:
    handle = open_disk(disk, tmp_path, sync=SyncMode.OS)
    log = handle.log(identity())
    log.append(entries(3))
    store = log.hard_state.store
    abandon(handle)
    handle = open_disk(disk, tmp_path, sync=SyncMode.OS)
    log = handle.log(identity())
    assert (log.last().index, log.hard_state.store) == (3, store)
    handle.close()


@pytest.mark.parametrize("then", SyncMode)
def test_after_a_restart_of_the_machine_an_unsynced_store_is_a_new_one(
    disk: Disk, tmp_path: Path, boots: _Boots, caplog: pytest.LogCaptureFixture, then: SyncMode
) -> None:
    handle = open_disk(disk, tmp_path, sync=SyncMode.OS)
    log = handle.log(identity(machine="counter"))
    log.append(entries(3))
    handle.idle()
    store = log.hard_state.store
    abandon(handle)
    boots.number += 1
    with caplog.at_level(logging.WARNING):
        handle = open_disk(disk, tmp_path, sync=then)
    assert "new store id" in caplog.text
    assert handle.logs() == [identity(machine="counter")]
    log = handle.log(identity(machine="counter"))
    assert log.last() == Cursor(0, 0)
    assert log.hard_state.store != store
    store = log.hard_state.store
    handle.close()
    handle = open_disk(disk, tmp_path, sync=then)
    assert handle.log(identity(machine="counter")).hard_state.store == store
    handle.close()


def test_another_node_does_not_take_over_a_store_that_a_restart_made_worthless(
    disk: Disk, tmp_path: Path, boots: _Boots
) -> None:
    store = open_disk(disk, tmp_path, sync=SyncMode.OS)
    store.log(identity()).append(entries(3))
    abandon(store)
    boots.number += 1
    with pytest.raises(StorageMismatch, match="belongs to node"):
        open_disk(disk, tmp_path, sync=SyncMode.OS, peer=OTHER)
    open_disk(disk, tmp_path, sync=SyncMode.OS).close()


@pytest.mark.slow_variants
def test_what_a_power_failure_left_of_an_unsynced_store_is_not_shown_to_its_engine(
    durable_backend: str, tmp_path: Path, boots: _Boots
) -> None:
    """It would refuse it, or end the process. What else lies in the directory stays."""
    url = url_of(durable_backend, tmp_path, "sync=os")
    store = open_storage(url, peer=PEER)
    store.log(identity()).append(entries(3))
    store.close()
    with child("append", durable_backend, str(tmp_path), "9", "99", "sync=os") as writer:
        writer.until("idle")
        writer.kill()
    ours = {"mosaik.lock", "mosaik.watermark", "sqlite.db.lock", "sqlite.db.watermark"}
    for path in tmp_path.rglob("*"):
        if path.is_file() and path.name not in ours:
            path.write_bytes(b"\xff" * path.stat().st_size)
    place = place_of(durable_backend, tmp_path)
    inside = place if place.is_dir() else tmp_path
    others = [inside / "ledger.db", inside / "key", inside / "more" / "data.mdb"]
    for other in others:
        other.parent.mkdir(exist_ok=True)
        other.write_text("somebody else's")
    # The child's boot is the machine's own, and this process's is another.
    with pytest.raises(StorageMismatch, match="belongs to node"):
        open_storage(url, peer=OTHER)
    for count in (3, 6):
        store = open_storage(url, peer=PEER)
        log = store.log(identity())
        assert log.last_id.index == count - 3
        log.append(entries(3, log.last_id))
        store.close()
    assert [other.read_text() for other in others] == ["somebody else's"] * 3


def test_a_synced_store_that_is_opened_unsynced_is_watched_from_then_on(
    disk: Disk, tmp_path: Path, boots: _Boots
) -> None:
    open_disk(disk, tmp_path).close()
    store = open_disk(disk, tmp_path, sync=SyncMode.OS)
    store.log(identity()).append(entries(3))
    abandon(store)
    boots.number += 1
    store = open_disk(disk, tmp_path)
    assert store.log(identity()).last() == Cursor(0, 0)
    store.close()


def test_after_a_clean_close_it_is_the_old_one(disk: Disk, tmp_path: Path, boots: _Boots) -> None:
    handle = open_disk(disk, tmp_path, sync=SyncMode.OS)
    log = handle.log(identity())
    log.append(entries(3))
    store = log.hard_state.store
    handle.close()
    disk.lose_power()
    boots.number += 1
    handle = open_disk(disk, tmp_path, sync=SyncMode.OS)
    log = handle.log(identity())
    assert (log.last().index, log.hard_state.store) == (3, store)
    handle.close()


def test_a_close_that_could_not_sync_is_not_clean(
    disk: Disk, tmp_path: Path, boots: _Boots
) -> None:
    store = open_disk(disk, tmp_path, sync=SyncMode.OS)
    store.log(identity()).append(entries(3))
    disk.fail_syncs = 1
    with pytest.raises(StorageUnavailable, match="Input/output"):
        store.close()
    disk.lose_power()
    boots.number += 1
    store = open_disk(disk, tmp_path, sync=SyncMode.OS)
    assert store.log(identity()).last() == Cursor(0, 0)
    store.close()


def test_a_restart_during_the_renewal_repeats_it(
    disk: Disk, tmp_path: Path, boots: _Boots, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_disk(disk, tmp_path, sync=SyncMode.OS)
    store.log(identity()).append(entries(3))
    abandon(store)
    boots.number += 1
    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", _fail)
        with pytest.raises(StorageUnavailable):
            open_disk(disk, tmp_path, sync=SyncMode.OS)
    store = open_disk(disk, tmp_path, sync=SyncMode.OS)
    assert store.log(identity()).last() == Cursor(0, 0)
    store.close()


def _fail(*_: object) -> None:
    raise OSError(5, "Input/output error")


def test_without_the_boot_id_the_restart_would_go_unseen(
    disk: Disk, tmp_path: Path, boots: _Boots
) -> None:
    # Planted bug: the machine restarts and the boot id stays. Half of what was unsynced is back.
    handle = open_disk(disk, tmp_path, sync=SyncMode.OS)
    log = handle.log(identity())
    disk.sync()
    log.append(entries(3))
    store = log.hard_state.store
    abandon(handle)
    disk.lose_power()
    handle = open_disk(disk, tmp_path, sync=SyncMode.OS)
    log = handle.log(identity())
    assert (log.last().index, log.hard_state.store) == (0, store)  # it votes as one who forgot
    handle.close()


def test_the_kernel_names_the_boot(monkeypatch: pytest.MonkeyPatch) -> None:
    assert ownership.boot_id() == ownership.boot_id()
    assert len(ownership.boot_id()) == 16
    monkeypatch.setattr(ownership, "_SOURCE", Path("/nowhere"))
    assert ownership.boot_id() != ownership.boot_id()


def test_an_unreadable_log_record_does_not_stop_the_renewal(
    disk: Disk, tmp_path: Path, boots: _Boots
) -> None:
    store = open_disk(disk, tmp_path, sync=SyncMode.OS)
    store.log(identity())
    abandon(store)
    DiskEngine(disk, sync=SyncMode.OS).commit([Change(log=identity().group, meta=b"garbage")])
    boots.number += 1
    store = open_disk(disk, tmp_path, sync=SyncMode.OS)
    assert store.logs() == []
    store.close()


def test_a_changed_format_is_damage() -> None:
    """A newer mosaik is not to be looked for when a bit of the version is wrong."""
    written = metadata.store_record.encode(StoreRecord(b"s" * 16, b"p" * 32, "disk"))
    for bit in range(16):
        changed = int.from_bytes(written[:2]) ^ 1 << bit
        with pytest.raises(CorruptEntry, match="checksum"):
            metadata.store_record.decode(changed.to_bytes(2) + written[2:], url="disk")


def test_whose_record_is_damaged_is_said(disk: Disk, tmp_path: Path) -> None:
    """Whoever opens another log has to know which one to look after."""
    store = open_disk(disk, tmp_path)
    store.log(identity("a"))
    store.close()
    disk.cache[identity("a").group, -1] = bytes(90)
    store = open_disk(disk, tmp_path)
    for ask in (lambda: store.log(identity("b")), store.logs):
        with pytest.raises(CorruptEntry, match=f"group {short(identity('a').group)}: the record"):
            ask()
    store.close()


def test_there_are_no_more_logs_than_a_watermark_holds(
    disk: Disk, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With one more, the next opening would refuse all of them."""
    monkeypatch.setattr(catalog, "MAX_LOGS", 2)
    store = open_disk(disk, tmp_path)
    for name in ("a", "b"):
        store.log(identity(name))
    with pytest.raises(StorageFull, match="holds 2 logs"):
        store.log(identity("c"))
    store.log(identity("a")).delete()
    store.log(identity("c"))
    store.close()
