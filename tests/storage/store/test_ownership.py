"""Tests of the checks on a store's owner, on its logs' identities, and on reboots with ``sync=os``."""

from __future__ import annotations

import logging
import sqlite3
from pathlib import Path

import msgspec
import pytest

from mosaik.errors import (
    CorruptEntry,
    StorageFull,
    StorageMismatch,
    StorageUnavailable,
)
from mosaik.primitives.ids import short
from mosaik.primitives.position import Cursor
from mosaik.storage import Change, SyncMode, open_storage
from mosaik.storage.store import catalog, ownership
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


def test_store_refuses_another_node(disk: Disk, tmp_path: Path) -> None:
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


def test_changed_component_error_names_values_and_remedy(disk: Disk, tmp_path: Path) -> None:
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


@pytest.mark.parametrize(
    ("old", "new", "change"),
    [
        ({}, {"ticket.0": "ab"}, "added"),
        ({"ticket.0": "ab"}, {}, "removed"),
        ({"ticket.0": "ab"}, {"ticket.0": "cd"}, "changed"),
    ],
)
def test_changed_ticket_validator_is_described_in_words(
    old: dict[str, str], new: dict[str, str], change: str
) -> None:
    stored = msgspec.structs.replace(identity("a"), components=old)
    requested = type(stored)(group=b"n" * 32, peer=stored.peer, key=stored.key, components=new)
    with pytest.raises(StorageMismatch, match=rf"validator \(ticket\.0\) has been {change}"):
        ownership.check_components(requested, stored, "memory://")


def test_store_refuses_same_group_with_another_key(disk: Disk, tmp_path: Path) -> None:
    store = open_disk(disk, tmp_path)
    mine = identity("a")
    store.log(mine)
    with pytest.raises(StorageMismatch, match="another key"):
        store.log(type(mine)(group=mine.group, peer=mine.peer, key=b"x" * 32))
    store.close()


@pytest.mark.parametrize("field", ["group", "peer", "key"])
def test_store_refuses_id_of_wrong_length(disk: Disk, tmp_path: Path, field: str) -> None:
    store = open_disk(disk, tmp_path)
    short = msgspec.structs.replace(identity(), **{field: b"short"})
    with pytest.raises(ValueError, match=field):
        store.log(short)
    store.close()


def test_store_id_survives_reopening(disk: Disk, tmp_path: Path) -> None:
    store = open_disk(disk, tmp_path)
    first = store.log(identity()).hard_state.store
    store.close()
    store = open_disk(disk, tmp_path)
    assert store.log(identity()).hard_state.store == first
    store.close()


def test_store_without_its_watermark_is_refused(disk: Disk, tmp_path: Path) -> None:
    open_disk(disk, tmp_path).close()
    (tmp_path / "mosaik.watermark").unlink()
    with pytest.raises(CorruptEntry, match=r"watermark .* is missing"):
        open_disk(disk, tmp_path)


def test_watermark_of_another_store_is_refused(disk: Disk, tmp_path: Path) -> None:
    open_disk(disk, tmp_path / "a").close()
    open_disk(Disk(), tmp_path / "b").close()
    (tmp_path / "b" / "mosaik.watermark").rename(tmp_path / "a" / "mosaik.watermark")
    with pytest.raises(StorageMismatch, match="belongs to store") as caught:
        open_disk(disk, tmp_path / "a")
    assert caught.value.part == "store"


def test_interrupted_store_creation_is_repeated(disk: Disk, tmp_path: Path) -> None:
    # The watermark is created first, because a stamped store without one could never be opened.
    open_disk(disk, tmp_path).close()
    disk.cache.clear()
    open_disk(disk, tmp_path).close()


def test_logs_without_store_record_are_refused(disk: Disk, tmp_path: Path) -> None:
    store = open_disk(disk, tmp_path)
    store.log(identity())
    store.close()
    del disk.cache[STORE_KEY, -1]
    with pytest.raises(CorruptEntry, match="its own record is gone"):
        open_disk(disk, tmp_path)


def test_foreign_sqlite_database_is_refused_untouched(tmp_path: Path) -> None:
    pytest.importorskip("sqlalchemy")
    path = tmp_path / "app.db"
    with sqlite3.connect(path) as foreign:
        foreign.execute("CREATE TABLE alembic_version (version_num VARCHAR(32) NOT NULL)")
        foreign.execute("INSERT INTO alembic_version VALUES ('0001')")
    foreign.close()
    before = path.read_bytes()
    for _ in range(2):
        with pytest.raises(StorageUnavailable, match="does not belong to a store of mosaik"):
            open_storage(f"sqlite://{path}", peer=PEER)
    assert path.read_bytes() == before
    assert [each.name for each in tmp_path.iterdir()] == ["app.db"]


def test_foreign_lmdb_database_is_refused_untouched(tmp_path: Path) -> None:
    """Otherwise mosaik would add its keys to it, and delete the whole database after a machine crash."""
    lmdb = pytest.importorskip("lmdb")
    with lmdb.open(str(tmp_path)) as foreign, foreign.begin(write=True) as transaction:
        transaction.put(b"their", b"value")
    before = {each.name: each.read_bytes() for each in tmp_path.iterdir()}
    for _ in range(2):
        with pytest.raises(
            StorageUnavailable, match=r"data\.mdb does not belong to a store of mosaik"
        ):
            open_storage(f"lmdb://{tmp_path}?sync=os", peer=PEER)
    assert {each.name: each.read_bytes() for each in tmp_path.iterdir()} == before


def test_store_of_newer_format_is_refused(
    disk: Disk, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(metadata, "FORMAT", 3)
    open_disk(disk, tmp_path).close()
    monkeypatch.undo()
    with pytest.raises(StorageMismatch, match="format 3"):
        open_disk(disk, tmp_path)


class _Boots:
    """A fake boot id. Incrementing ``number`` simulates a reboot."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.number = 0
        monkeypatch.setattr(ownership, "boot_id", lambda: bytes([self.number]) * 16)


@pytest.fixture
def boots(monkeypatch: pytest.MonkeyPatch) -> _Boots:
    return _Boots(monkeypatch)


def test_unsynced_store_survives_killed_process(disk: Disk, tmp_path: Path, boots: _Boots) -> None:
    store = open_disk(disk, tmp_path, sync=SyncMode.OS)
    log = store.log(identity())
    log.append(entries(3))
    store_id = log.hard_state.store
    abandon(store)
    store = open_disk(disk, tmp_path, sync=SyncMode.OS)
    log = store.log(identity())
    assert (log.last().index, log.hard_state.store) == (3, store_id)
    store.close()


@pytest.mark.parametrize("then", SyncMode)
def test_unsynced_store_is_emptied_with_new_id_after_reboot(
    disk: Disk, tmp_path: Path, boots: _Boots, caplog: pytest.LogCaptureFixture, then: SyncMode
) -> None:
    store = open_disk(disk, tmp_path, sync=SyncMode.OS)
    log = store.log(identity(machine="counter"))
    log.append(entries(3))
    store.idle()
    store_id = log.hard_state.store
    abandon(store)
    boots.number += 1
    with caplog.at_level(logging.WARNING):
        store = open_disk(disk, tmp_path, sync=then)
    assert "new store id" in caplog.text
    assert store.logs() == [identity(machine="counter")]
    log = store.log(identity(machine="counter"))
    assert log.last() == Cursor(0, 0)
    assert log.hard_state.store != store_id
    store_id = log.hard_state.store
    store.close()
    store = open_disk(disk, tmp_path, sync=then)
    assert store.log(identity(machine="counter")).hard_state.store == store_id
    store.close()


def test_invalidated_store_refuses_another_node(disk: Disk, tmp_path: Path, boots: _Boots) -> None:
    store = open_disk(disk, tmp_path, sync=SyncMode.OS)
    store.log(identity()).append(entries(3))
    abandon(store)
    boots.number += 1
    with pytest.raises(StorageMismatch, match="belongs to node"):
        open_disk(disk, tmp_path, sync=SyncMode.OS, peer=OTHER)
    open_disk(disk, tmp_path, sync=SyncMode.OS).close()


@pytest.mark.slow_variants
def test_files_of_invalidated_store_are_deleted_before_engine_opens(
    durable_backend: str, tmp_path: Path, boots: _Boots
) -> None:
    """The engine might refuse the files or crash on them. Unrelated files in the directory are kept."""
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
        other.write_text("unrelated data")
    # The child used the real boot id, and this process uses a fake one.
    with pytest.raises(StorageMismatch, match="belongs to node"):
        open_storage(url, peer=OTHER)
    for count in (3, 6):
        store = open_storage(url, peer=PEER)
        log = store.log(identity())
        assert log.last_id.index == count - 3
        log.append(entries(3, log.last_id))
        store.close()
    assert [other.read_text() for other in others] == ["unrelated data"] * 3


def test_synced_store_reopened_with_sync_os_is_invalidated_by_reboot(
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


def test_unsynced_store_survives_reboot_after_clean_close(
    disk: Disk, tmp_path: Path, boots: _Boots
) -> None:
    store = open_disk(disk, tmp_path, sync=SyncMode.OS)
    log = store.log(identity())
    log.append(entries(3))
    store_id = log.hard_state.store
    store.close()
    disk.lose_power()
    boots.number += 1
    store = open_disk(disk, tmp_path, sync=SyncMode.OS)
    log = store.log(identity())
    assert (log.last().index, log.hard_state.store) == (3, store_id)
    store.close()


def test_close_with_failed_sync_is_not_recorded_as_clean(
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


def test_interrupted_recreation_is_repeated(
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


def test_planted_bug_with_constant_boot_id_misses_reboot(
    disk: Disk, tmp_path: Path, boots: _Boots
) -> None:
    # Planted bug: the machine reboots, but the boot id stays. Only some of the unsynced writes
    # survive.
    store = open_disk(disk, tmp_path, sync=SyncMode.OS)
    log = store.log(identity())
    disk.sync()
    log.append(entries(3))
    store_id = log.hard_state.store
    abandon(store)
    disk.lose_power()
    store = open_disk(disk, tmp_path, sync=SyncMode.OS)
    log = store.log(identity())
    # The same replica, without its entries.
    assert (log.last().index, log.hard_state.store) == (0, store_id)
    store.close()


def test_boot_id_is_stable_or_random_if_unavailable(monkeypatch: pytest.MonkeyPatch) -> None:
    assert ownership.boot_id() == ownership.boot_id()
    assert len(ownership.boot_id()) == 16
    monkeypatch.setattr(ownership, "_SOURCE", Path("/nowhere"))
    assert ownership.boot_id() != ownership.boot_id()


def test_recreation_deletes_log_with_unreadable_record(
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


def test_bit_flip_in_format_version_is_reported_as_corruption() -> None:
    """The error must not tell the user to install a newer version."""
    written = metadata.store_record.encode(StoreRecord.new(b"s" * 16, b"p" * 32, "disk"))
    for bit in range(16):
        changed = int.from_bytes(written[:2]) ^ 1 << bit
        with pytest.raises(CorruptEntry, match="checksum"):
            metadata.store_record.decode(changed.to_bytes(2) + written[2:], url="disk")


def test_corrupt_record_error_names_its_group(disk: Disk, tmp_path: Path) -> None:
    """The caller may be opening another log, and needs to know which one is corrupt."""
    store = open_disk(disk, tmp_path)
    store.log(identity("a"))
    store.close()
    disk.cache[identity("a").group, -1] = bytes(90)
    store = open_disk(disk, tmp_path)
    for ask in (lambda: store.log(identity("b")), store.logs):
        with pytest.raises(CorruptEntry, match=f"group {short(identity('a').group)}: the record"):
            ask()
    store.close()


def test_store_refuses_more_logs_than_watermark_holds(
    disk: Disk, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With one more log, the next open would refuse the whole store."""
    monkeypatch.setattr(catalog, "MAX_LOGS", 2)
    store = open_disk(disk, tmp_path)
    for name in ("a", "b"):
        store.log(identity(name))
    with pytest.raises(StorageFull, match="holds 2 logs"):
        store.log(identity("c"))
    store.log(identity("a")).delete()
    store.log(identity("c"))
    store.close()
